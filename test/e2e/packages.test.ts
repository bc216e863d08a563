/** Tests installing mesh on bare machines: as a single file served by the mesh, as a Debian package, in a container. */
import assert from 'node:assert/strict'
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, mkdirSync, readFileSync, readdirSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { NODEJS_BINARY_PATHS } from '../../src/install/installation.ts'
import { inside, openBareMachine, runInside, type BareMachine } from '../support/bare-machine.ts'
import { lacks } from '../support/needs.ts'
import { starFor } from '../support/netns.ts'
import { DIST } from '../support/programs.ts'
import { openMesh } from './meshes.ts'
import { startRoot } from '../../scripts/printed-lines.ts'

const ROOT = join(import.meta.dirname, '../..')

/** Creates a bare machine that is removed when the test ends. */
function newMachine(t: TestContext): BareMachine {
  const machine = openBareMachine()
  t.after(() => machine[Symbol.dispose]())
  return machine
}

test(
  'packages: one pasted line makes a bare machine a worker',
  { skip: lacks('a bare userland') },
  async (t) => {
    const star = starFor(t, 1)
    if (star === undefined) return
    const machine = newMachine(t)
    await using mesh = await openMesh(t)
    const root = await startRoot(mesh, { name: 'root', role: 'root,store', within: star.atHub })
    const desk = mesh.desk(root)
    const { stdout } = await desk.mesh('token', 'create')
    const [line = ''] = /^ +curl .*$/m.exec(stdout) ?? []
    assert.match(line, /\| sh mesh mesh-node join --service$/)
    // There is no systemd on it: the node runs in this process.
    const joins = line.trim().replace('--service', '--run --name bare')
    const [program = '', ...args] = [...star.at(0), ...inside(machine, `cd /root && ${joins}`)]
    const node = spawn(program, args, { stdio: ['ignore', 'ignore', 'pipe'] })
    t.after(() => node.kill('SIGKILL'))
    let said = ''
    node.stderr.setEncoding('utf8').on('data', (text: string) => (said += text))
    node.once('exit', (code) => (said += `\nended with ${code}`))
    await desk.untilReady('bare').catch((error: unknown) => {
      throw new Error(said, { cause: error })
    })
    const ran = await desk.mesh('run', '--', 'sh', '-c', 'echo built on $MESH_NODE')
    assert.deepEqual([ran.code, ran.stdout], [0, 'built on bare\n'], ran.stderr)
    const gone = once(node, 'exit')
    node.kill('SIGKILL')
    await gone
    // Reuse the machine, which has only the single file and its unpacked contents.
    checkContainer(machine, join(machine.directory, 'root/mesh'))
  },
)

/** Applies the Containerfile's steps to the machine and checks the entry point. */
function checkContainer(machine: BareMachine, file: string): void {
  const steps = readFileSync(join(ROOT, 'contrib/container/Containerfile'), 'utf8').split('\n')
  for (const step of steps) {
    const [instruction, ...words] = step.split(' ')
    // The bare machine has no apt, so it must have the package already.
    const [, installed] = /--no-install-recommends (\S+)/.exec(step) ?? []
    if (installed !== undefined) runInside(machine, `dpkg --status ${installed}`)
    else if (instruction === 'RUN') runInside(machine, words.join(' '))
    if (instruction !== 'COPY') continue
    const to = join(machine.directory, words[1] ?? '')
    mkdirSync(join(to, '..'), { recursive: true })
    cpSync(file, to)
  }
  const [, entry = ''] = /^ENTRYPOINT \["(.*)"\]$/m.exec(steps.join('\n')) ?? []
  assert.match(runInside(machine, `${entry} --version`), /^mesh-node \d/)
  // Another user runs what the superuser has unpacked, and unpacks nothing.
  const asUser = 'setpriv --reuid 1000 --regid 1000 --clear-groups'
  const places = runInside(machine, `${asUser} ${entry} --version; ls /var/tmp /tmp`)
  assert.match(places, /^mesh-node \d/)
  assert.doesNotMatch(places, /mesh-1000/)
  // Block the other directories that it could unpack into.
  const without =
    'rm -r /usr/lib/*/libstdc++* /var/cache/mesh; touch /var/tmp/mesh-0 /tmp/mesh-0 /run/mesh-0'
  const said = runInside(machine, `${without}; ${entry} --version 2>&1 || test $? = 69`)
  assert.match(said, /^ {2}help: install the package libstdc\+\+6$/m)
  const lacking = `rm /usr/lib/*/libatomic*; ${entry} --version 2>&1 || test $? = 69`
  assert.match(runInside(machine, lacking), /^ {2}help: install the package libatomic1 /m)
}

/** Lintian tags for the Node binary from npm. */
const SAID_OF_NODE = ['embedded-library', 'hardening-no-pie', 'unstripped-binary-or-object']

/**
 * Repacks the package with a small program in place of Node. Lintian scans all strings and symbols of the Node binary,
 * which takes longer than everything else.
 */
function withSmallNode(packed: string): string {
  const tree = join(dirname(packed), 'tree')
  execFileSync('dpkg-deb', ['--raw-extract', packed, tree])
  const overrides = readFileSync(join(tree, 'usr/share/lintian/overrides/mesh'), 'utf8')
  for (const tag of SAID_OF_NODE) assert(overrides.includes(`\nmesh: ${tag} *\n`), tag)
  const installed = join(tree, 'usr/lib/mesh')
  const arch = process.arch === 'arm64' ? 'arm64' : 'x64'
  cpSync(
    join(installed, `dist/cli/warm/mesh-client-${arch}`),
    join(installed, NODEJS_BINARY_PATHS[arch]),
  )
  const small = join(dirname(packed), 'small')
  mkdirSync(small)
  execFileSync('dpkg-deb', ['--root-owner-group', '-Znone', '--build', tree, small])
  return join(small, basename(packed))
}

test(
  'packages: the Debian package is clean, and can be installed, replaced, removed and purged',
  { skip: lacks('a bare userland', 'dpkg', 'lintian') },
  (t) => {
    const machine = newMachine(t)
    const made = join(machine.directory, 'root')
    execFileSync(process.execPath, ['scripts/debian-package.ts', made], {
      cwd: ROOT,
      // The npm package of install.test.ts has a bundle of its own.
      env: { ...process.env, MESH_PACKAGE_LEVEL: '0', MESH_PACKAGE_DIST: DIST },
      stdio: 'pipe',
    })
    const [name = ''] = readdirSync(made).filter((file) => file.endsWith('.deb'))
    assert.match(String(execFileSync('dpkg-deb', ['--contents', join(made, name)])), /^drwxr-xr-x /)
    // The package of a test is not compressed.
    const bare = ['control', 'data'].map((part) => `uses-no-compression-for-${part}-tarball`)
    const { stdout } = spawnSync(
      'lintian',
      ['--allow-root', '--suppress-tags', bare.join(), withSmallNode(join(made, name))],
      { encoding: 'utf8' },
    )
    assert.equal(stdout, '')
    const version = runInside(
      machine,
      `dpkg --force-unsafe-io -i /root/${name} >&2 && mesh version`,
    )
    assert.match(version, /^mesh \d+\.\d+\.\d+ \(Node 26\.\d+\.\d+\)\n$/)
    assert.match(runInside(machine, 'getent group mesh'), /^mesh:/)
    assert.match(runInside(machine, 'mkdir /var/lib/mesh; mesh-node id'), /^12D3KooW/)
    runInside(
      machine,
      `dpkg --force-unsafe-io -i /root/${name} >&2 && dpkg -r mesh >&2 && test -e /var/lib/mesh && ! test -e /usr/lib/mesh`,
    )
    const unit = '/etc/systemd/system/mesh-node.service'
    runInside(
      machine,
      `mkdir -p /etc/systemd/system && echo ExecStart=/usr/local/bin/mesh-node >${unit}`,
    )
    assert.match(runInside(machine, 'dpkg -P mesh'), /runs another installation/)
    runInside(machine, `test -e /var/lib/mesh && rm ${unit}`)
    runInside(
      machine,
      `dpkg --force-unsafe-io -i /root/${name} >&2 && dpkg -P mesh >&2 && ! test -e /var/lib/mesh`,
    )
  },
)
