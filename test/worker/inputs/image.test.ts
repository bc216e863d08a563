/** Builds with an image as their root file system: what they see, and that the image stays unchanged. */
import assert from 'node:assert/strict'
import { globSync } from 'node:fs'
import { chmod, copyFile, mkdir, mkdtemp, readFile, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { imageRoot } from '../../../src/worker/inputs/image-root.ts'
import { QEMU_BINFMT_PATTERNS } from '../../../src/worker/probe/emulators.ts'
import { probeSystems, systemOfKernel } from '../../../src/worker/probe/systems.ts'
import {
  PROBE_ELF_TARGETS,
  generateProbeElf,
  PROBE_SUCCESS_EXIT_CODE,
} from '../../../src/worker/probe/trial-program.ts'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import { Builds, type Ran } from '../builds.ts'

/** One static program that is a whole userland (Debian: busybox-static). */
const BUSYBOX = '/bin/busybox'
const skip = lacks(BUSYBOX, 'cc')

let builds: Builds
let images: string
before(async () => {
  builds = await Builds.open()
  images = await mkdtemp(join(tmpdir(), 'mesh-image-'))
  await chmod(images, 0o755)
})
after(async () => {
  await builds[Symbol.asyncDispose]()
  await removeTree(images)
})

/** A layer with these files; a text that begins with `->` is a link. */
async function layer(name: string, files: Readonly<Record<string, string>>): Promise<string> {
  const directory = join(images, name)
  for (const [path, content] of Object.entries(files)) {
    const file = join(directory, path)
    await mkdir(join(file, '..'), { recursive: true })
    if (content.startsWith('->')) await symlink(content.slice(2), file)
    else await writeFile(file, content)
  }
  return directory
}

async function busybox(name: string, more: Readonly<Record<string, string>> = {}): Promise<string> {
  const tools = [
    'sh',
    'ls',
    'cat',
    'id',
    'uname',
    'rm',
    'touch',
    'stat',
    'mkdir',
    'env',
    'chmod',
    'sed',
  ]
  const links = Object.fromEntries(tools.map((tool) => [`bin/${tool}`, '->busybox']))
  const directory = await layer(name, { ...links, ...more })
  await copyFile(BUSYBOX, join(directory, 'bin/busybox'))
  return directory
}

async function inImage(script: string, layers: readonly string[], is32Bit = false): Promise<Ran> {
  const image = { layers, is32Bit }
  return builds.run(['/bin/sh', '-c', script], { isolation: 'image', image })
}

test('image: this machine supports image builds', { skip: lacks('cc') || lacksSandbox() }, () => {
  assert.equal(builds.sandbox.imageProblem, undefined)
})

test("image: the build sees only the image's files, and owns them @tools", { skip }, async () => {
  const base = await busybox('seen', { 'etc/issue': 'of the image\n' })
  const ran = await inImage(
    'id -u; cat /etc/issue; ls /; ls /usr 2>&1; stat -c %u /etc/issue /bin/busybox; cat /etc/hosts',
    [base],
  )
  assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
  const lines = ran.stdout.trim().split('\n')
  assert.equal(lines[0], '1000')
  assert.equal(lines[1], 'of the image')
  assert.deepEqual(lines.slice(2, 9), ['bin', 'build', 'dev', 'etc', 'proc', 'sys', 'tmp'])
  assert.match(ran.stdout, /\/usr: No such file/)
  assert.match(ran.stdout, /^1000\n1000$/m)
  assert.match(ran.stdout, /localhost mesh/)
})

test(
  "image: a build's changes affect neither the image nor later builds @tools",
  { skip },
  async () => {
    const base = await busybox('changed', { 'etc/issue': 'as it was\n' })
    const script =
      'echo other > /etc/issue && rm /bin/touch && mkdir /opt && echo x > /opt/made && chmod 700 /etc && cat /etc/issue'
    const first = await inImage(script, [base])
    assert.deepEqual(first.outcome.end, { kind: 'exited', code: 0 }, first.stderr)
    assert.equal(first.stdout, 'other\n')
    assert.equal(await readFile(join(base, 'etc/issue'), 'utf8'), 'as it was\n')
    const second = await inImage('cat /etc/issue; ls -d /bin/touch /opt', [base])
    assert.match(second.stdout, /as it was\n\/bin\/touch/)
    assert.match(second.stderr, /\/opt: No such file/)
    // The overlayfs work directory is unreadable, so it needs `removeTree`.
    await removeTree(first.directory)
  },
)

test('image: an in-memory build writes only its outputs to disk @tools', { skip }, async () => {
  const base = await busybox('in-memory', { 'src/a.c': 'int a;\n' })
  // More than the tmpfs of another build's root holds.
  const script = `set -e
    busybox dd if=/dev/zero of=/src/a.o bs=1M count=70 2>/dev/null
    for place in /tmp /build/work /build/home /build/out; do cat /src/a.c > $place/made; done
    cat /build/tmp/made
    stat -c %s /src/a.o`
  const ran = await builds.run(['/bin/sh', '-c', script], {
    isolation: 'image',
    image: { layers: [base] },
    isInMemory: true,
  })
  assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
  assert.equal(ran.stdout, `int a;\n${70 * 2 ** 20}\n`)
  assert.deepEqual(globSync('**/{made,a.o}', { cwd: ran.directory }), ['out/made'])
  assert.deepEqual(globSync('**/a.o', { cwd: base }), [])
})

test(
  'image: the build may change files that are read-only in the store @tools',
  { skip },
  async () => {
    const base = await busybox('read-only', { 'etc/passwd': 'as it was\n', 'etc/issue': 'this\n' })
    for (const name of ['passwd', 'issue']) await chmod(join(base, 'etc', name), 0o444)
    const script =
      'chmod u+w /etc/passwd && echo more >> /etc/passwd && sed -i s/this/that/ /etc/issue && cat /etc/passwd /etc/issue'
    const ran = await inImage(script, [base])
    assert.equal(ran.stdout, 'as it was\nmore\nthat\n', ran.stderr)
    assert.equal(await readFile(join(base, 'etc/passwd'), 'utf8'), 'as it was\n')
  },
)

test(
  'image: the build can modify the /etc files generated for an image that lacks them @tools',
  { skip },
  async () => {
    const base = await busybox('without-etc')
    const script = `set -e
    for file in passwd group hosts; do
      echo new-line >> /etc/$file
      sed -i s/new-line/changed/ /etc/$file
    done
    touch /etc/made
    rm /etc/group
    cat /etc/passwd /etc/hosts`
    const ran = await inImage(script, [base])
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    assert.match(ran.stdout, /^build:x:1000[\s\S]*^changed$[\s\S]*localhost mesh[\s\S]*^changed$/m)
    const next = await inImage('cat /etc/passwd /etc/group /etc/hosts', [base])
    assert.deepEqual(next.outcome.end, { kind: 'exited', code: 0 }, next.stderr)
    assert.doesNotMatch(next.stdout, /changed/)
  },
)

test(
  'image: credentials are mounted even if the image has a symlink at their path @tools',
  { skip },
  async () => {
    const base = await busybox('given', {
      'etc/issue': 'as it was\n',
      'build/credentials': '->/etc',
    })
    const { outcome, stdout, stderr } = await builds.run(
      [
        '/bin/sh',
        '-c',
        'cd $CREDENTIALS_DIRECTORY; ls; stat -c "%a %u" token; cat token /etc/issue',
      ],
      {
        isolation: 'image',
        image: { layers: [base] },
        env: { PATH: '/bin', CREDENTIALS_DIRECTORY: '/build/credentials' },
        credentials: [
          { name: 'token', value: Buffer.from('secret of a build').toString('base64') },
        ],
      },
    )
    assert.deepEqual(outcome.end, { kind: 'exited', code: 0 }, stderr)
    assert.equal(stdout, 'token\n400 1000\n***as it was\n')
  },
)

test('image: layers are merged, with upper layers taking precedence @tools', { skip }, async () => {
  const base = await busybox('below', { 'etc/issue': 'base\n', 'etc/only-base': 'b\n' })
  const top = await layer('above', { 'etc/issue': 'top\n', 'etc/only-top': 't\n' })
  const ran = await inImage('cat /etc/issue /etc/only-base /etc/only-top', [top, base])
  assert.equal(ran.stdout, 'top\nb\nt\n', ran.stderr)
})

test(
  'image: image files at paths that the sandbox needs are replaced @tools',
  { skip },
  async () => {
    const base = await busybox('odd', {
      tmp: '->/var/nowhere',
      'etc/hosts': '->/etc/elsewhere',
      'etc/passwd': 'root:x:0:0:of the image:/:/bin/sh\n',
      'dev/null': 'a file, and no device\n',
      'var/tmp/left': 'x',
    })
    const ran = await inImage(
      'cat /etc/passwd; cat /etc/hosts; echo y > /tmp/mine; echo z > /var/tmp/mine; echo gone > /dev/null; ls /var/tmp',
      [base],
    )
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    assert.match(ran.stdout, /of the image/)
    assert.match(ran.stdout, /localhost mesh/)
    assert.match(ran.stdout, /left\nmine/)

    const wrong = await busybox('wrong', { 'etc/hosts/in-the-way': 'x' })
    const refused = await inImage('true', [wrong])
    assert.equal(refused.outcome.end.kind, 'infrastructure')
    assert.match(JSON.stringify(refused.outcome.end), /has a directory at \/etc\/hosts/)
  },
)

test('image: uname reports a 32-bit machine in a 32-bit image @tools', { skip }, async () => {
  if (systemOfKernel() !== 'x86_64-linux') return
  const ran = await inImage('uname -m', [await busybox('narrow')], true)
  assert.equal(ran.stdout, 'i686\n', ran.stderr)
})

test('image: foreign programs run through an emulator registered only for their build @tools', async (context) => {
  const emulated = (await probeSystems()).filter(({ how }) => how === 'emulated')
  if (emulated.length === 0) {
    context.skip(lacks('qemu-aarch64-static') || 'no system is emulated here')
    return
  }
  for (const runnable of emulated) {
    const { system } = runnable
    const kind = PROBE_ELF_TARGETS.get(system)
    if (kind === undefined) continue
    const foreign = await layer(`foreign-${system}`, {})
    await mkdir(join(foreign, 'bin'), { recursive: true })
    await writeFile(join(foreign, 'bin/trial'), generateProbeElf(kind), { mode: 0o755 })
    const ran = await builds.run(['/bin/trial'], {
      isolation: 'image',
      image: imageRoot([foreign], runnable),
    })
    assert.deepEqual(
      ran.outcome.end,
      { kind: 'exited', code: PROBE_SUCCESS_EXIT_CODE },
      `${system} ${ran.stderr}`,
    )
  }
})

test(
  'image: the emulator’s registration cannot be changed by the build @tools',
  { skip },
  async () => {
    const system = 'aarch64-linux'
    const found = (await probeSystems()).find((one) => one.system === system)
    const format = QEMU_BINFMT_PATTERNS.get(system)
    if (found?.interpreter === undefined || format === undefined) return
    const ran = await builds.run(
      [
        '/bin/sh',
        '-c',
        'echo -1 > /proc/sys/fs/binfmt_misc/status; echo 0 > /proc/sys/fs/binfmt_misc/mesh',
      ],
      {
        isolation: 'image',
        image: {
          layers: [await busybox('kept')],
          emulator: {
            program: found.interpreter,
            binary: `:${format.magic}:${format.mask}`,
            flags: 'F',
          },
        },
      },
    )
    assert.match(
      ran.stderr,
      /(?:Read-only file system|Permission denied)[\s\S]*(?:Read-only file system|Permission denied)/,
    )
  },
)
