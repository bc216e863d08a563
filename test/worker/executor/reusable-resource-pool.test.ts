/** Sandbox resources that are reused between builds must be indistinguishable from new ones. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import {
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { AttemptDirectories } from '../../../src/worker/attempt/directories.ts'
import { attemptStartCtimeMs, readDiskUse } from '../../../src/worker/running/disk-use.ts'
import { ReusableResourcePool } from '../../../src/worker/executor/reusable-resource-pool.ts'
import { ifAccessible } from '../../../src/io/fs/if-accessible.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { temporaryDirectory, turnOver } from '../../store/support.ts'
import { lacks } from '../../support/needs.ts'
import { sweeperOf } from '../../support/sweeper.ts'
import { Builds, firstProcessesOf, spawnerOf, whyNot } from '../builds.ts'

const MIB = 1024 * 1024

/** Prints `shared` in a build with a shared root. */
const IS_SHARED = '[ "$(stat -c %d /)" != "$(stat -c %d /build)" ] && echo shared; '

const untilShared = (builds: Builds, more = {}): Promise<true> =>
  until(
    'a build has a shared root',
    async () => (await builds.output(`${IS_SHARED}:`, more)) !== '',
  )

test('sandbox reuse: pooled resources are discarded when they are idle or the pool is full', async () => {
  const clock = new ManualClock()
  const discarded: number[] = []
  const spares = new ReusableResourcePool<number>(
    { clock, onError: assert.ifError },
    async (part) => void discarded.push(part),
  )
  for (let part = 1; part <= 65; part++) spares.keep(part)
  assert.deepEqual(discarded, [65])
  assert.deepEqual([spares.take(), spares.take((part) => part < 3)], [64, 2])
  clock.step(5000)
  spares.keep(2)
  clock.step(5000)
  assert.equal(discarded.length, 63)
  assert.deepEqual([spares.take(), spares.take()], [2, undefined])
  spares.keep(100)
  await spares[Symbol.asyncDispose]()
  assert.equal(discarded.at(-1), 100)
})

test("sandbox reuse: a reused jobserver keeps neither the previous build's tokens nor its job count", async (context) => {
  await using builds = await Builds.open()
  if (builds.sandbox.method === 'none') return context.skip(whyNot(builds))
  const show = `exec 7<>/build/control/jobserver; stat -c %i /build/control; cat /build/control/jobs
    dd iflag=nonblock bs=100 count=1 <&7 2>/dev/null | wc -c; echo $BUILDTOKEN; printf +++++++ >&7
    chmod 0 /build/control/jobserver 2>/dev/null || echo kept`
  const first = (await builds.output(show, { jobs: 5 })).split('\n')
  const second = (await builds.output(show, { jobs: 2 })).split('\n')
  assert.equal(second[0], first[0], 'the directory is the same')
  assert.deepEqual([first.slice(1, 3), second.slice(1, 3)].flat(), ['5', '4', '2', '1'])
  assert.notEqual(second[3], first[3])
  assert.equal(first[4], 'kept')
})

test('sandbox reuse: a cgroup is reused by a build with the same resource limits, unless a limit was hit @root', async (context) => {
  await using builds = await Builds.open()
  const { isSecure, reasons } = builds.executor.cgroupSupport
  if (!isSecure) return context.skip(reasons.join('; ') || 'needs root')
  const limits = { memoryLimitBytes: 64 * MIB, processesMax: 20 }
  const groupsOf = async (more = {}): Promise<string> => {
    const { outcome, stdout } = await builds.run('cat /proc/self/cgroup', { ...limits, ...more })
    assert.deepEqual([outcome.end, outcome.memory?.isOut], [{ kind: 'exited', code: 0 }, false])
    return stdout
  }
  const first = await groupsOf()
  assert.equal(await groupsOf(), first)
  assert.notEqual(await groupsOf({ memoryLimitBytes: 128 * MIB }), first)

  const greedy = await builds.run('head -c 200M /dev/zero | tail; :', limits)
  assert.equal(greedy.outcome.memory?.isOut, true)
  const second = await groupsOf()
  assert.notEqual(second, first)

  const forks = await builds.run('for i in $(seq 30); do sleep 1000 & done', limits)
  assert.deepEqual(forks.outcome.end, { kind: 'limit', limit: 'processes', value: 20 })
  assert.notEqual(await groupsOf(), second)

  const opened = readdirSync('/proc/self/fd').map((fd) =>
    ifAccessible(() => readlinkSync(`/proc/self/fd/${fd}`)),
  )
  const counters = opened.filter((path) => path?.endsWith('/pids.events'))
  assert.equal(counters.length, 2, 'only the two groups that are kept have an open file')
  assert(!opened.some((path) => path?.includes('/build-') && path.endsWith('(deleted)')))
})

test('sandbox reuse: a network namespace is reused unless a packet was sent in it @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const counts = `awk '$1 == "lo:" { print $3 }' /proc/net/dev; awk '$1 == "Ip:" { n = $13 } END { print n }' /proc/net/snmp`
  /** Packets and sends without a route so far, before the build sends to the address. */
  const sendTo = (address: string): Promise<string> =>
    builds.output(`${counts}; perl -MSocket -e 'socket(S, AF_INET, SOCK_DGRAM, 0);
      send(S, "x", 0, sockaddr_in(9, inet_aton("${address}")))'`)
  assert.equal(await sendTo('192.0.2.1'), '0\n0\n')
  assert.equal(await sendTo('127.0.0.1'), '0\n1\n')
  assert.equal(await sendTo('192.0.2.1'), '0\n0\n')
  const own = `${readlinkSync('/proc/self/ns/net')}\n`
  assert.equal(await builds.output('readlink /proc/self/ns/net', { network: true }), own)
  assert.notEqual(await builds.output('readlink /proc/self/ns/net'), own)
})

test('sandbox reuse: builds reuse one root file system until the process that spawns sandboxes releases it @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const madeAt = (more = {}): Promise<string> => builds.output('stat -c %z /etc/passwd', more)
  let shared = ''
  await until('two builds have one root', async () => {
    shared = await madeAt()
    const withNetwork = await madeAt({ network: true })
    return withNetwork !== shared && (await madeAt()) === shared
  })
  const descriptors = `/proc/${spawnerOf(builds.directory)}/fd`
  const isRoot = (fd: string) =>
    ifAccessible(() => readlinkSync(join(descriptors, fd)))?.startsWith('mnt:')
  await until('the spawner holds no root', () => !readdirSync(descriptors).some(isRoot))
  assert.notEqual(await madeAt(), shared)
})

test('sandbox reuse: a reused root file system looks the same to a build as a new one @root', async (context) => {
  await using sharing = await Builds.open()
  if (!sharing.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const look = `find / /etc /dev /var /build /build/in /tmp -maxdepth 1 -printf '%p %y %m %u %l\\n' | sort
    awk '$5 != "/build" { print $5, $6 }' /proc/self/mountinfo | sort
    for at in / /etc /dev /build /build/in /tmp /dev/shm; do touch $at/mark 2>&1; done; :`
  const source = { kind: 'file', hostPath: import.meta.filename } as const
  const named = (name: string) => ({ inputs: [{ path: `/build/in/${name}`, source }] })
  let seen = ''
  await until('a build has a shared root', async () => {
    await sharing.output(look, named('earlier'))
    seen = await sharing.output(IS_SHARED + look, named('own'))
    return seen.startsWith('shared\n')
  })
  // A build with extensions never gets a shared root.
  const fresh = await sharing.output(IS_SHARED + look, { ...named('own'), extensions: {} })
  assert.equal(seen, `shared\n${fresh}`)
  assert.equal(seen.match(/Read-only file system/g)?.length, 5)
})

test('sandbox reuse: a build with an overlay mount reuses a root file system, and no later build sees its changes @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const overlay = join(builds.directory, 'lower,with:signs')
  mkdirSync(overlay)
  writeFileSync(join(overlay, 'input'), '')
  await until('a build has a shared root', async () => {
    const seen = await builds.output(`${IS_SHARED}cd /build/out; ls; rm -f input; : > made; ls`, {
      overlay,
    })
    assert.match(seen, /^(?:shared\n)?input\nmade\n$/)
    return seen.startsWith('shared')
  })
  assert.deepEqual(readdirSync(overlay), ['input'])
  assert.equal(await builds.output('ls /build/out'), '')
})

test('sandbox reuse: a build with too many mounts for a reused root file system gets a new one @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const source = { kind: 'file', hostPath: import.meta.filename } as const
  const withInputs = (length: number) => ({
    inputs: Array.from({ length }, (_, at) => ({ path: `/build/in/${at}`, source })),
  })
  await untilShared(builds, withInputs(500))
  assert.equal(await builds.output(`${IS_SHARED}ls /build/in | wc -l`, withInputs(513)), '513\n')
})

test('sandbox reuse: if an input cannot be mounted in a reused root file system, the build gets a new one or an error @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const hostPath = join(builds.directory, 'unbindable')
  const inputs = [{ path: '/build/in/it', source: { kind: 'dir', hostPath } }] as const
  await untilShared(builds)
  const { end } = (await builds.run(':', { inputs })).outcome
  assert.match(end.kind === 'infrastructure' ? end.message : '', /unbindable: No such file/)
  mkdirSync(hostPath)
  execFileSync('mount', ['-t', 'tmpfs', '--make-unbindable', 'new', hostPath])
  try {
    writeFileSync(join(hostPath, 'file'), '')
    await untilShared(builds)
    assert.equal(await builds.output(`${IS_SHARED}ls /build/in/it`, { inputs }), 'file\n')
  } finally {
    execFileSync('umount', ['-l', hostPath])
  }
})

test('sandbox reuse: tmpfs and secret mounts skip the deferred cleanup process, and builds survive that process dying @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  await builds.output(':')
  const spawner = spawnerOf(builds.directory) ?? 0
  await until('the spawner has a sweeper', () => sweeperOf(spawner) !== undefined)
  const sweeper = sweeperOf(spawner) ?? assert.fail()
  const waitingCount = (): number =>
    Number(/^scm_fds:\s*(\d+)$/m.exec(readFileSync(`/proc/${sweeper}/fdinfo/0`, 'utf8'))?.[1])
  await until('no namespace waits', () => waitingCount() === 0)
  process.kill(sweeper, 'SIGSTOP')
  try {
    await builds.output(': > /dev/shm/left')
    await builds.output(':', {
      credentials: [{ name: 'token', value: btoa('a secret of this build') }],
    })
    assert.equal(waitingCount(), 0)
    await builds.output(': > /dev/shm/gone; rm /dev/shm/gone')
    assert.equal(waitingCount(), 1)
  } finally {
    process.kill(sweeper, 'SIGCONT')
  }
  await until('the namespace is gone', () => waitingCount() === 0)
  process.kill(sweeper, 'SIGKILL')
  await until('the sweeper is gone', () => sweeperOf(spawner) === undefined)
  assert.equal(await builds.output('echo built'), 'built\n')
})

test('sandbox reuse: a build without a supervising process has no privileges, and its usage is measured @root', async (context) => {
  await using direct = await Builds.open()
  if (!direct.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const look = `echo $$ $PPID; ls /proc/self/fd; grep -E '^(Uid|Cap(Prm|Eff|Bnd)|NoNewPrivs)' /proc/1/status
    kill -9 1; perl -e '$bytes = "x" x $ARGV[0]; 1 while (times)[0] < 0.05' ${32 * MIB}; exit 3`
  const { stdout, outcome } = await direct.run(look)
  assert.match(
    stdout,
    /^3 1\n0\n1\n2\n3\nUid:(?:\t1000){4}\n(?:Cap\w+:\t0{16}\n){3}NoNewPrivs:\t1\n$/,
  )
  assert.deepEqual(outcome.end, { kind: 'exited', code: 3 })
  const { usage } = outcome
  assert(usage.cpuMs >= 50 && usage.maxRssBytes >= 32 * MIB, JSON.stringify(usage))

  const { build } = await direct.start('echo begin; sleep 1000')
  await new Promise<void>((resolve) => build.onLog(() => resolve()))
  const [first] = firstProcessesOf(spawnerOf(direct.directory) ?? 0)
  assert.match(readFileSync(`/proc/${first}/status`, 'utf8'), /^NSpid:.*\t1$/m)
  build.cancel()
  assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
})

test('sandbox reuse: a build sees an input on a file system that was mounted after the previous build @root', async (context) => {
  await using builds = await Builds.open()
  if (!builds.executor.cgroupSupport.isSecure) return context.skip(lacks('cc') || 'needs root')
  const hostPath = join(builds.directory, 'mounted')
  mkdirSync(hostPath)
  const inputs = [{ path: '/build/in/it', source: { kind: 'dir', hostPath } }] as const
  assert.equal(await builds.output('ls /build/in/it', { inputs }), '')
  execFileSync('mount', ['-t', 'tmpfs', 'new', hostPath])
  try {
    writeFileSync(join(hostPath, 'file'), '')
    assert.equal(await builds.output('ls /build/in/it', { inputs }), 'file\n')
  } finally {
    execFileSync('umount', ['-l', hostPath])
  }
})

test('sandbox reuse: a build directory is reused only if the previous build did not modify it', async (context) => {
  await using builds = await Builds.open()
  if (builds.sandbox.method === 'none') return context.skip(whyNot(builds))
  const clock = new ManualClock()
  const directories = new AttemptDirectories({ clock, onError: assert.ifError }, builds.directory)
  let count = 0
  const fileTimeMs = (): number => {
    writeFileSync(join(builds.directory, 'now'), 'now')
    return statSync(join(builds.directory, 'now')).ctimeMs
  }
  /** Runs a build and returns the ctimes that it sees for work, home and tmp. */
  const run = async (script: string): Promise<string[]> => {
    const directory = join(builds.directory, `attempt-${count++}`)
    directories.make(directory, { isSealed: true })
    const look = `cd /build; [ -z "$(find work home tmp out ! -perm 700 -o ! -user build)" ] || exit 1
      [ -z "$(find work home tmp out -mindepth 1)" ] || exit 2; stat -c %z work home tmp`
    const times = await builds.output(`${look}; ${script}`, { directory })
    const clearing = directories.clear(directory, 0)
    clock.step(100)
    await clearing
    const clearedAtMs = fileTimeMs()
    await until('the clock of the file system has advanced', () => fileTimeMs() > clearedAtMs)
    clock.step(25)
    return times.trim().split('\n')
  }
  await run(': > out/file')
  const marks = ['', ': > tmp/x', 'mkdir tmp/x; rmdir tmp/x', 'chmod 755 tmp', 'touch -d @5 tmp']
  let before = await run('')
  for (const mark of marks) {
    await run(mark)
    const after = await run('')
    const same = after.map((time, at) => time === before[at])
    assert.deepEqual(same, [true, true, mark === ''], mark)
    before = after
  }
  for (const name of readdirSync(builds.directory))
    if (name.startsWith('spare-')) rmSync(join(builds.directory, name), { recursive: true })
  await run('')
  const plain = join(builds.directory, 'plain')
  directories.make(plain, { isSealed: false })
  assert.deepEqual([readdirSync(plain), statSync(plain).mode & 0o777], [[], 0o700])
  await directories[Symbol.asyncDispose]()
  assert.deepEqual(
    readdirSync(builds.directory).filter((name) => /^(?:spare|attempt)-/.test(name)),
    [],
  )
})

test("sandbox reuse: files written into a reused directory count towards the build's disk usage", async () => {
  using place = temporaryDirectory()
  for (const name of ['work', 'tmp']) mkdirSync(join(place.path, name))
  const out = join(place.path, 'out')
  await until('the clock of the file system has advanced', () => {
    rmSync(out, { recursive: true, force: true })
    mkdirSync(out)
    return attemptStartCtimeMs(place.path) > statSync(join(place.path, 'tmp')).ctimeMs
  })
  const how = { beganAtMs: attemptStartCtimeMs(place.path), isOver: () => false }
  const before = await readDiskUse(place.path, how)
  mkdirSync(join(place.path, 'tmp/deep'))
  writeFileSync(join(place.path, 'tmp/deep/file'), Buffer.alloc(MIB, 1))
  // Resetting the mtime must not hide the files.
  utimesSync(join(place.path, 'tmp'), 1, 1)
  assert((await readDiskUse(place.path, how)).bytes - before.bytes >= MIB)
})

test('sandbox reuse: used build directories are cleared in one batch, when the next attempt begins or after 100 ms', async () => {
  using place = temporaryDirectory()
  const clock = new ManualClock()
  await using directories = new AttemptDirectories({ clock, onError: assert.ifError }, place.path)
  const begin = (name: string): void =>
    directories.make(join(place.path, name), { isSealed: false })
  const end = (name: string): Promise<void> => directories.clear(join(place.path, name), 0)
  begin('a')
  const first = end('a')
  begin('b')
  await first
  // Cleanups that follow so soon are batched.
  const later = [end('b')]
  clock.step(50)
  begin('c')
  later.push(end('c'))
  await turnOver()
  assert.deepEqual(readdirSync(place.path), ['b', 'c'])
  clock.step(50)
  await Promise.all(later)
  assert.deepEqual(readdirSync(place.path), [])
})
