/** The guarantees of a hermetic build. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { chmod, lstat, mkdir, readFile, symlink, writeFile } from 'node:fs/promises'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { after, before, describe, test, type TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import { lacks } from '../../support/needs.ts'
import { Builds, processesWith, readRun, spawnerOf, uniqueSleep, whyNot } from '../builds.ts'

describe('builds are hermetic in the sandbox', () => {
  let builds: Builds
  before(async () => {
    builds = await Builds.open()
  })
  after(() => builds[Symbol.asyncDispose]())

  const check = (what: string, body: (context: TestContext) => Promise<void>): void => {
    test(`a build is hermetic in the sandbox: ${what}`, async (context) => {
      if (builds.sandbox.method === 'none') {
        context.skip(whyNot(builds))
        return
      }
      await body(context)
    })
  }
  contract(() => builds, check)
})

function contract(
  builds: () => Builds,
  check: (what: string, body: (context: TestContext) => Promise<void>) => void,
): void {
  check(
    'a build has its own pseudo-terminals and can look up service names @tools',
    async (context) => {
      const lacking = lacks('script', 'perl', '/etc/services')
      if (lacking !== false) return context.skip(lacking)
      const script = `script -qec 'tty; test -t 0 && stty size' /dev/null; ls /dev/pts; perl -e 'print getservbyname("https", "tcp") ? "known" : "unknown"'`
      assert.equal(await builds().output(script), '/dev/pts/0\r\n0 0\r\nptmx\nknown')
    },
  )

  check('tools find the settings that their distribution keeps outside of /usr', async () => {
    const script = `cd /usr; for link in lib/jvm/*/conf/security/java.security share/maven/bin/m2.conf
      do [ ! -L "$link" ] || [ -r "$link" ] || echo "$link"; done
      [ ! -e share/fontconfig ] || ls /etc/fonts/fonts.conf`
    const expected = existsSync('/usr/share/fontconfig') ? '/etc/fonts/fonts.conf\n' : ''
    assert.equal(await builds().output(script), expected)
    if (!existsSync('/usr/bin/dpkg-buildflags')) return
    // Without its configuration, dpkg-buildflags silently prints no flags.
    const flags = "dpkg-buildflags --get CFLAGS; dpkg-query -f '${Package}' -W dpkg"
    assert.match(await builds().output(flags), /^-g -O2 .*\ndpkg$/)
  })

  check('identity, environment, directory, host name and stdin are fixed', async () => {
    const env = { PATH: '/usr/bin:/bin', A: `it's "two"\nlines`, out: '/build/out/out' }
    assert.equal(
      await builds().output('id -u; id -g; id -un; pwd -P; wc -c; umask', { env }),
      '1000\n1000\nbuild\n/build/work\n0\n0022\n',
    )
    const names = (await builds().run(['/usr/bin/env', '-0'], { env })).stdout
      .split('\0')
      .filter((line) => line !== '')
    assert.deepEqual(
      names.toSorted(),
      Object.entries(env)
        .map(([name, value]) => `${name}=${value}`)
        .toSorted(),
    )
    assert.equal(await builds().output('cat /proc/sys/kernel/hostname'), 'mesh\n')
    assert.match(
      await builds().output('grep -E "^(Cap|NoNew)" /proc/self/status'),
      /^(?:Cap\w+:\t0+\n){5}NoNewPrivs:\t1\n$/,
    )
  })

  check('inputs are in their places and cannot be changed', async () => {
    const store = join(builds().directory, 'store')
    await mkdir(join(store, 'tree', 'sub'), { recursive: true })
    await writeFile(join(store, 'blob'), 'blob', { mode: 0o444 })
    await writeFile(join(store, 'tree', 'sub', 'file'), 'file')
    await symlink('/etc', join(store, 'tree', 'etc'))
    await chmod(join(store, 'tree', 'sub', 'file'), 0o666)
    await chmod(join(store, 'tree', 'sub'), 0o777)
    const inputs = [
      { path: '/build/in/a', source: { kind: 'file', hostPath: join(store, 'blob') } },
      { path: '/build/in/dir', source: { kind: 'dir', hostPath: join(store, 'tree') } },
      { path: '/build/in/link', source: { kind: 'symlink', target: 'a' } },
      { path: '/build/work/main.c', source: { kind: 'file', hostPath: join(store, 'blob') } },
      { path: '/build/work/t.d', source: { kind: 'dir', hostPath: join(store, 'tree') } },
    ] as const
    assert.equal(
      await builds().output(
        'cat ./main.c /build/in/link t.d/sub/file; readlink /build/in/link /build/in/dir/etc',
        { inputs },
      ),
      'blobblobfilea\n/etc\n',
    )
    const attacks = [
      'echo x > main.c',
      'echo x > /build/in/a',
      'echo x >> /build/in/dir/sub/file',
      'echo x > t.d/sub/new',
      'rm -f main.c',
      'mv main.c other',
      'rm -rf /build/in/dir/sub',
      'chmod 777 main.c',
      'touch /build/in/new',
      'ln /build/in/a /build/out/hard',
      'mount -o remount,rw,bind /build/in/dir',
      'umount main.c',
      'umount -l /build/in/dir',
    ]
    await allRefused(builds(), attacks, { inputs })
    assert.equal(await readFile(join(store, 'blob'), 'utf8'), 'blob')
    assert.equal(await readFile(join(store, 'tree', 'sub', 'file'), 'utf8'), 'file')
  })

  check('a bad specification is refused, and costs nothing else', async () => {
    const other = builds().run('echo fine')
    const source = { kind: 'file', hostPath: '/etc/passwd' } as const
    for (const [more, message] of [
      [
        {
          inputs: [
            { path: '/build/in/a', source },
            { path: '/build/in/a/up/b', source },
          ],
        },
        /in another/,
      ],
      [{ inputs: [{ path: '/build/in/../../etc/passwd', source }] }, /canonical/],
      [{ inputs: [{ path: '/etc/passwd', source }] }, /below \/build/],
      [{ argv: ['a\0b'] }, /NUL/],
      [{ env: { 'A=B': '' } }, /env/],
      [{ cwd: '/build/out' }, /build\/work/],
    ] as const) {
      const { build } = await builds().start('true', more)
      const { end } = await build.outcome
      assert(end.kind === 'infrastructure')
      assert.match(end.message, message)
    }
    assert.equal((await other).stdout, 'fine\n')
  })

  check('the tools and the root cannot be written, mounted over or uncovered', async () => {
    await allRefused(builds(), [
      'touch /usr/mesh-was-here',
      'touch /bin/mesh-was-here',
      'touch /etc/mesh-was-here',
      'echo x >> /etc/passwd',
      'touch /mesh-was-here',
      'touch /build/mesh-was-here',
      'touch /dev/mesh-was-here',
      'mount -o remount,rw /usr',
      'mount -o remount,rw,bind /usr',
      'mount -o remount,rw,bind /',
      'umount -l /usr',
      'umount /proc',
      'mount -t tmpfs none /build/tmp',
      'mount --bind /build/work /usr',
      'mount -t proc proc /build/tmp',
      'unshare -Urm true',
      'unshare -U true',
      'mknod /build/tmp/disk b 8 0',
      '/usr/sbin/chroot / true',
      'hostname other',
      'echo 1 > /proc/sys/vm/drop_caches',
      'echo x > /proc/sys/kernel/core_pattern',
      'echo 9 > /proc/sys/user/max_user_namespaces',
    ])
    await assert.rejects(lstat('/usr/mesh-was-here'), { code: 'ENOENT' })
  })

  check("the host's files are not there", async () => {
    const secret = join(builds().directory, 'secret')
    await writeFile(secret, 'secret', { mode: 0o644 })
    const paths = [
      '/root',
      '/home',
      '/run',
      '/sys',
      '/srv',
      '/mnt',
      '/var/log',
      '/var/lib/systemd',
      '/etc/shadow',
      '/etc/hostname',
      '/dev/sda',
      '/dev/kmsg',
      '/dev/mem',
      secret,
    ]
    const look = `for path in ${paths.join(' ')}; do if [ -e "$path" ]; then echo "$path"; fi; done`
    assert.equal(await builds().output(look), '')
  })

  check('only a build with network gets the names in /etc/hosts of the host', async () => {
    const own = await builds().output('cat /etc/hosts')
    const ofHost = existsSync('/etc/hosts') ? await readFile('/etc/hosts', 'utf8') : ''
    assert.equal(await builds().output('cat /etc/hosts', { network: true }), own + ofHost)
  })

  check("the host's loopback is out of reach, the own one is up", async () => {
    await using server = createServer((socket) => socket.end('hello')).listen(0, '127.0.0.1')
    await new Promise((resolve) => server.once('listening', resolve))
    const address = server.address()
    assert(typeof address === 'object' && address !== null)
    const connect = ['/bin/bash', '-c', `exec 3<>/dev/tcp/127.0.0.1/${address.port} && cat <&3`]
    assert.equal((await builds().run(connect, { network: true })).stdout, 'hello')
    const sealed = await builds().run(connect)
    assert.deepEqual(sealed.outcome.end, { kind: 'exited', code: 1 })
    assert.match(sealed.stderr, /refused/i)
    assert.equal(
      await builds().output(
        'cat /proc/net/dev | tail -n +3 | cut -d: -f1 | grep -v "lo$" | grep -vE "tunl|sit|ip6|gre|erspan|vti" || true',
      ),
      '',
    )
  })

  check("the host's processes cannot be seen or signalled", async () => {
    assert.equal(
      await builds().output(`if kill -0 ${process.pid} 2>/dev/null; then echo alive; fi`),
      '',
    )
    const pids = (await builds().output('cd /proc; echo [0-9]*')).trim().split(' ').map(Number)
    assert(pids.length < 10 && Math.max(...pids) < 500, pids.join(' '))
    const { outcome } = await builds().run('kill -9 -1; exit 5')
    assert.deepEqual(outcome.end, { kind: 'exited', code: 5 })
    assert(outcome.usage.wallMs < 30_000)
    assert.equal(await builds().output('echo still here'), 'still here\n')
  })

  check('build failures are distinguished from sandbox errors', async () => {
    const end = async (...argv: string[]): Promise<unknown> =>
      (await builds().run(argv)).outcome.end
    assert.deepEqual(await end('true'), { kind: 'exited', code: 0 })
    assert.deepEqual(await end('/bin/sh', '-c', 'exit 3'), { kind: 'exited', code: 3 })
    assert.deepEqual(await end('sh', '-c', 'exit 127'), { kind: 'exited', code: 127 })
    assert.deepEqual(await end('sh', '-c', 'exit 125'), { kind: 'exited', code: 125 })
    assert.deepEqual(await end('sh', '-c', 'kill -SEGV $$'), {
      kind: 'signalled',
      signal: 'SIGSEGV',
    })
    for (const builder of ['nowhere', './nowhere', '/build/in/nowhere', '/etc/passwd', '/usr']) {
      const { outcome, records } = await builds().run([builder])
      assert.equal(outcome.end.kind, 'builder-not-found', builder)
      assert(outcome.end.kind === 'builder-not-found' && outcome.end.message.startsWith(builder))
      assert.equal(records.length, 0)
    }
    const script = join(builds().directory, 'windows.sh')
    await writeFile(script, '#!/bin/sh\r\ntrue\r\n', { mode: 0o755 })
    const windows = {
      path: '/build/in/s',
      source: { kind: 'file', hostPath: script },
    } as const
    const { end: windowsEnd } = (await builds().run(['/build/in/s'], { inputs: [windows] })).outcome
    assert(windowsEnd.kind === 'builder-not-found', JSON.stringify(windowsEnd))
    assert.match(windowsEnd.message, /it has Windows line ends/)
    const missing = {
      path: '/build/in/a',
      source: { kind: 'file', hostPath: '/nowhere/blob' },
    } as const
    const { outcome } = await builds().run('true', { inputs: [missing] })
    assert(outcome.end.kind === 'infrastructure', JSON.stringify(outcome.end))
    assert.match(outcome.end.message, /\/nowhere\/blob/)
  })

  check(
    'a script without a file name of its own is found in the PATH of its env, and `./` in its directory',
    async () => {
      const store = join(builds().directory, 'path')
      await mkdir(store)
      await writeFile(join(store, 'hello'), '#!/bin/sh\necho "$0" "$@"\n')
      await chmod(join(store, 'hello'), 0o555)
      const source = { kind: 'file', hostPath: join(store, 'hello') } as const
      const byPath = await builds().run(['hello', "a b'c"], {
        env: { PATH: '/usr/bin:/build/in' },
        inputs: [{ path: '/build/in/hello', source }],
      })
      assert.equal(byPath.stdout, "/build/in/hello a b'c\n")
      const byDot = await builds().run(['./hello.sh', '', '*'], {
        inputs: [{ path: '/build/work/hello.sh', source }],
      })
      assert.equal(byDot.stdout, './hello.sh  *\n')
    },
  )

  check('a signal to the process group 2 does not reach the build', async () => {
    assert.match(await builds().output('kill -TERM -2 2>/dev/null || echo survived'), /survived/)
  })

  check('leftover processes are killed when the build ends', async () => {
    const mark = uniqueSleep()
    const { outcome } = await builds().run(
      `setsid sleep ${mark} </dev/null >/dev/null 2>&1 & (sleep ${mark} &); exit 0`,
    )
    assert.deepEqual(outcome.end, { kind: 'exited', code: 0 })
    assert.deepEqual(await processesWith(mark), [])
    assert(outcome.usage.wallMs < 10_000)
  })

  check('timeout, silence, a log flood and a cancel kill the build and are reported', async () => {
    const mark = uniqueSleep()
    const script = `(setsid sleep ${mark} &) ; trap '' TERM INT HUP; sleep ${mark}`
    const limits = { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 4096 }
    const timeout = await builds().run(script, { limits: { ...limits, timeoutMs: 300 } })
    assert.deepEqual(timeout.outcome.end, { kind: 'limit', limit: 'timeout' })
    // Set the limit after the first output, since sandbox startup may take longer than the limit.
    const quiet = await builds().start(`echo begin; ${script}`, { limits })
    await new Promise<void>((resolve) => quiet.build.onLog(() => resolve()))
    quiet.build.setLimits({ ...limits, maxSilentMs: 300 })
    const silent = await readRun(await quiet.build.outcome, quiet.directory)
    assert.deepEqual(silent.outcome.end, { kind: 'limit', limit: 'silent' })
    assert.equal(silent.stdout, 'begin\n')
    const flood = await builds().run('yes', { limits })
    assert.deepEqual(flood.outcome.end, { kind: 'limit', limit: 'log' })
    assert(
      flood.outcome.logBytes > 4000 && flood.outcome.logBytes < 4300,
      `${flood.outcome.logBytes}`,
    )
    const { build } = await builds().start(`echo begin; ${script}`)
    await new Promise<void>((resolve) => build.onLog(() => resolve()))
    build.cancel()
    assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
    assert.deepEqual(await processesWith(mark), [])
  })

  check('limits can be changed while the build runs', async () => {
    const { build } = await builds().start('echo begin; sleep 1000', {
      limits: { timeoutMs: 1_000_000, maxSilentMs: 1_000_000, maxLogBytes: 4096 },
    })
    await new Promise<void>((resolve) => build.onLog(() => resolve()))
    build.setLimits({ timeoutMs: 100, maxSilentMs: 1_000_000, maxLogBytes: 4096 })
    assert.deepEqual((await build.outcome).end, { kind: 'limit', limit: 'timeout' })
  })

  check('a cancel at any moment of the set-up ends it', async () => {
    const mark = uniqueSleep()
    for (const turns of [0, 1, 5, 25]) {
      const { build } = await builds().start(`sleep ${mark}`)
      for (let turn = 0; turn < turns; turn++) await new Promise(setImmediate)
      build.cancel()
      assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
    }
    assert.deepEqual(await processesWith(mark), [])
  })

  check('stdout and stderr keep their bytes and can be opened by name', async () => {
    const ran = await builds().run(
      String.raw`printf 'a\000\377\n'; echo b > /dev/stderr; echo c > /dev/stdout; echo d >> /dev/fd/2`,
    )
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    assert.equal(ran.stdout, 'a\0\xff\nc\n')
    assert.equal(ran.stderr, 'b\nd\n')
    const big = await builds().output('head -c 700000 /dev/zero | tr "\\0" x')
    assert.equal(big.length, 700_000)
  })

  check('outputs are ours afterwards, and everything can be removed', async () => {
    const ran = await builds().run(
      `mkdir -p /build/out/out/d; echo hi > /build/out/out/d/f; ln -s /etc/passwd /build/out/link; chmod 0 /build/out/out/d/f /build/out/out/d
       mkdir -p /build/work/x/y /tmp/z; echo > /tmp/z/f; chmod 0 /build/work/x/y /build/work/x /build/tmp/z; printf x > "$(printf '/build/work/\\377')"
       cd /build/home; i=0; while [ $i -lt 300 ]; do mkdir aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa; cd aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa; i=$((i+1)); done`,
    )
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    for (const path of ['out', 'out/out', 'out/out/d', 'out/out/d/f', 'out/link'])
      assert.equal((await lstat(join(ran.directory, path))).uid, process.geteuid?.(), path)
    assert.equal(await readFile(join(ran.directory, 'out/out/d/f'), 'utf8'), 'hi\n')
    await removeTree(ran.directory)
    await assert.rejects(lstat(ran.directory), { code: 'ENOENT' })
  })

  check('usage counts all processes', async () => {
    const { outcome } = await builds().run('(i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done)')
    assert(
      outcome.usage.cpuMs >= 20 && outcome.usage.wallMs >= outcome.usage.cpuMs / 4,
      JSON.stringify(outcome.usage),
    )
    assert(outcome.usage.maxRssBytes > 100_000)
  })

  const inputCount = 1500
  check(`${inputCount} inputs are set up in a moment`, async (context) => {
    const blob = join(builds().directory, 'many')
    await writeFile(blob, 'x')
    const inputs = Array.from({ length: inputCount }, (_, at) => ({
      path: `/build/in/n${String(at).padStart(4, '0')}`,
      source: { kind: 'file', hostPath: blob } as const,
    }))
    const { outcome, stdout } = await builds().run('ls /build/in | wc -l', { inputs })
    assert.equal(stdout, `${inputCount}\n`)
    context.diagnostic(`${outcome.usage.wallMs} ms with ${inputCount} inputs`)
    assert(outcome.usage.wallMs < 2000)
  })

  check('many builds run at once', async () => {
    const ran = await Promise.all(
      Array.from({ length: 8 }, (_, at) =>
        builds().run(`echo ${at} > /build/out/out; cat /build/out/out`),
      ),
    )
    assert.deepEqual(
      ran.map(({ stdout }) => stdout),
      ran.map((_, at) => `${at}\n`),
    )
  })

  check('a killed spawner takes its builds with it, and another one starts', async () => {
    const mark = uniqueSleep()
    const { build } = await builds().start(`echo begin; (setsid sleep ${mark} &); sleep ${mark}`)
    await new Promise<void>((resolve) => build.onLog(() => resolve()))
    const executor = spawnerOf(builds().directory)
    assert(executor !== undefined)
    process.kill(executor, 'SIGKILL')
    assert.equal((await build.outcome).end.kind, 'infrastructure')
    await until('the builds are dead', async () => (await processesWith(mark)).length === 0)
    assert.equal(await builds().output('echo again'), 'again\n')
  })
}

/** Asserts that each command fails in the sandbox, for a reason other than "not found". */
async function allRefused(
  builds: Builds,
  attacks: readonly string[],
  more: Parameters<Builds['run']>[1] = {},
): Promise<void> {
  const script = attacks.map((attack) => `(${attack}) 2>&1; echo "ended with $?"`).join('\n')
  const told = (await builds.output(script, more)).split(/^ended with (\d+)\n/m)
  assert.equal(told.length, 2 * attacks.length + 1, told.join('|'))
  for (const [at, attack] of attacks.entries()) {
    const [said = '', code] = told.slice(2 * at)
    assert.notEqual(code, '0', attack)
    assert.doesNotMatch(said, /not found$/m, `${attack} was not even tried`)
  }
}
