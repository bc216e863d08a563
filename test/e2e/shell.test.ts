/** Tests `mesh shell`, which recreates a job's sandbox and inputs in the user's terminal. */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { openMesh, until } from './meshes.ts'
import { MESH } from '../support/programs.ts'

const GRAPH = `mesh = 1
[derivation.first]
builder = "/bin/sh"
args = ["-c", 'mkdir $out; echo of the first > $out/text']

[derivation.second]
builder = "/bin/sh"
args = ["-c", 'cat $first/text > $out; echo "$WORD" >> $out; exit 3']
inputs.first = { output = "first" }
env.WORD = "it is 'quoted'"

[derivation.bare]
sealed = false
builder = "/bin/sh"
args = ["-c", 'echo x > $out']
`

const IN_IMAGE = `mesh = 1
[defaults]
needs.image = ["extra", "base"]

[derivation.system]
builder = "/bin/sh"
args = ["-ec", '''
exec >$out
ls /etc/services /etc/protocols 2>/dev/null || echo no names
stat -c %a /opt/word /bin/sh -L
cp /opt/word copy; cp /opt/word copy; echo more >>/opt/word
cat /sys/devices/system/cpu/online
ls /sys/devices/system; touch /sys/x 2>/dev/null || echo read-only
script -qec 'echo own terminal >/dev/tty' /dev/null | tr -d '\\r'
(: >/dev/tty) 2>/dev/null || echo no terminal
''']

[derivation.fails]
builder = "/bin/sh"
args = ["-c", 'echo half >made; echo installed >/opt/new; rm /opt/word; exit 3']
`

test('shell: jobs of one node', { skip: lacks('cc') }, async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  await mesh.desk(node).untilReady('one')

  await t.test('shell: provides the inputs, environment and builder of a failed job', async () => {
    const desk = mesh.desk(node)
    desk.write('graph.mesh.toml', GRAPH)
    const failed = await desk.mesh('submit', 'graph.mesh.toml', '-A', 'second')
    assert.equal(failed.code, 1, failed.stderr)

    const script =
      'cat $first/text; echo "$WORD"; id -u; echo no > $first/text; sh /build/home/builder.sh; echo "again $?"; cat $out; exit 9'
    const ran = await desk.mesh('shell', 'second', '--', '/bin/sh', '-c', script)
    assert.equal(ran.code, 9, ran.stderr)
    assert.equal(
      ran.stdout,
      "of the first\nit is 'quoted'\n1000\nagain 3\nof the first\nit is 'quoted'\n",
      ran.stderr,
    )
    assert.match(ran.stderr, /Read-only file system/)
    const builds = join(node.directory, 'build')
    await until('its directory to be cleared away', async () =>
      readdirSync(builds).every((name) => name.startsWith('spare-')) ? true : undefined,
    )

    const noTerminal = await desk.mesh('shell', 'second')
    assert.equal(noTerminal.code, 2)
    assert.match(noTerminal.stderr, /no terminal[\s\S]*mesh shell JOB -- COMMAND/)
    const absent = await desk.mesh('shell', 'nothing', '--', 'true')
    assert.equal(absent.code, 5, absent.stderr)
    const missing = await desk.mesh('shell', 'second', '--', 'no-such-program')
    assert.match(missing.stderr, /MESH0406[\s\S]*no-such-program/)

    await desk.mesh('submit', 'graph.mesh.toml', '-A', 'bare')
    const bare = await desk.mesh('shell', 'bare', '--', 'true')
    assert.equal(bare.code, 2)
    assert.match(bare.stderr, /it is not hermetic \(sealed = false\)/)
  })

  await t.test(
    'shell: a client that is killed leaves nothing behind',
    { skip: lacks('ps') },
    async () => {
      const desk = mesh.desk(node)
      desk.write('graph.mesh.toml', GRAPH)
      await desk.mesh('submit', 'graph.mesh.toml', '-A', 'first')
      const { child, output, ended } = desk.follow(
        'shell',
        'first',
        '--',
        '/bin/sh',
        '-c',
        'echo in; exec sleep 1000.375',
      )
      await until('the shell', async () => (output.stdout.includes('in') ? true : undefined))
      child.kill('SIGKILL')
      await ended
      const builds = join(node.directory, 'build')
      await until('its directory to be cleared away', async () =>
        readdirSync(builds).every((name) => name.startsWith('spare-')) ? true : undefined,
      )
      await until('its processes to be gone', async () => {
        const lines = await new Promise<string>((resolve) => {
          const ps = spawn('ps', ['-eo', 'args'])
          let text = ''
          ps.stdout.on('data', (bytes: Buffer) => (text += bytes.toString()))
          void once(ps, 'close').then(() => resolve(text))
        })
        return lines.includes('sleep 1000.375') ? undefined : true
      })
    },
  )

  await t.test(
    "shell: the shell takes over the user's terminal and restores it on exit",
    { skip: lacks('script') },
    async () => {
      const desk = mesh.desk(node)
      desk.write('graph.mesh.toml', GRAPH)
      await desk.mesh('submit', 'graph.mesh.toml', '-A', 'first')
      const child = spawn(
        '/usr/bin/script',
        ['-qefc', `${MESH} shell first; echo code $?`, '/dev/null'],
        {
          cwd: desk.directory,
          env: { ...process.env, MESH_SOCKET: node.file.socket, TERM: 'xterm' },
        },
      )
      const closed = once(child, 'close')
      let text = ''
      child.stdout.on('data', (bytes: Buffer) => (text += bytes.toString()))
      const shows = (what: RegExp): Promise<true> =>
        until(`the terminal to show ${what.source}`, async () =>
          what.test(text) ? true : undefined,
        )
      await shows(/mesh first\$ $/)
      child.stdin.write('sleep 100\n')
      await shows(/sleep 100\r\n$/)
      // ^C interrupts the foreground command, not the shell.
      child.stdin.write('\u0003')
      await shows(/\^C\r\nmesh first\$ $/)
      child.stdin.write('exit 4\n')
      await shows(/code 4/)
      child.stdin.end()
      await closed
    },
  )

  await t.test(
    'shell: an image is a whole system, and a failed job is entered where it stopped',
    async () => {
      const desk = mesh.desk(node)
      desk.write('extra/opt/word', 'word\n')
      desk.write('graph.mesh.toml', IN_IMAGE)
      await desk.mesh('image', 'capture', 'sh', 'script', 'stat', '--name', 'base')
      await desk.mesh('image', 'put', 'extra', 'extra', '--system', 'any')
      const built = await desk.mesh('submit', 'graph.mesh.toml', '-A', 'system')
      assert.equal(built.code, 0, built.stderr)
      const cpus = readFileSync('/sys/devices/system/cpu/online', 'utf8')
      assert.equal(
        desk.read('result/system'),
        `no names\n644\n755\n${cpus}cpu\nread-only\nown terminal\nno terminal\n`,
      )

      const failed = await desk.mesh('submit', 'graph.mesh.toml', '-A', 'fails', '--keep-failed')
      const look = ['--', '/bin/sh', '-c', 'echo more >>made; cat made /opt/*']
      assert.equal((await desk.mesh('shell', 'fails', ...look)).stdout, 'half\nmore\ninstalled\n')
      assert.equal((await desk.mesh('shell', 'fails', '--fresh', ...look)).stdout, 'more\nword\n')

      await desk.mesh('get', /mesh get (\S+)/.exec(failed.stderr)?.[1] ?? '', '-o', 'kept')
      const rerun = spawnSync(join(desk.directory, 'kept/mesh-rerun.sh'), { encoding: 'utf8' })
      assert.equal(rerun.status, 2)
      assert.match(rerun.stderr, /ran in an image.*mesh shell j-/)
    },
  )
})
