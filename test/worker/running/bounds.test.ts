/** Build limits other than time, output and memory. Exceeding one kills the whole build and names the limit. */
import assert from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { describeExceededLimit, diskLimitOf } from '../../../src/worker/executor/limit-failure.ts'
import { Builds, processesWith, uniqueSleep } from '../builds.ts'

const MIB = 2 ** 20
const LIMITS = { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: MIB }

/** Runs a test with the strongest available sandbox, and with none. */
function check(what: string, body: (builds: Builds, context: TestContext) => Promise<void>): void {
  for (const walls of ['sealed', 'plain'] as const)
    test(`build limits are enforced (${walls}): ${what}`, async (context) => {
      await using builds = await Builds.open({ allowsSandbox: walls === 'sealed' })
      await body(builds, context)
    })
}

/** An environment whose output path works with and without a sandbox. */
const env = { PATH: '/usr/bin:/bin', out: '/build/out/out' }

check(
  'a fork bomb reports the process limit and does not affect the host @root',
  async (builds, context) => {
    const { of, reasons } = builds.executor.cgroupSupport
    if (of.processes === undefined) return context.skip(reasons.join('; '))
    const neighbour = builds.run('sleep 0.5; echo fine')
    const { outcome } = await builds.run('bomb() { bomb | bomb & }; bomb; sleep 1000', {
      processesMax: 100,
    })
    assert.deepEqual(outcome.end, { kind: 'limit', limit: 'processes', value: 100 })
    assert(outcome.usage.wallMs < 20_000)
    assert.equal((await neighbour).stdout, 'fine\n')
  },
)

check(
  'reaching the process limit is reported even if the build succeeds @root',
  async (builds, context) => {
    const { of, reasons } = builds.executor.cgroupSupport
    if (of.processes === undefined) return context.skip(reasons.join('; '))
    const { outcome } = await builds.run(
      `perl -e 'for (1..60) { my $pid = fork; last unless defined $pid; if (!$pid) { sleep 5; exit } } kill 9, -getpgrp if 0; exit 0'`,
      { processesMax: 30 },
    )
    assert.deepEqual(outcome.end, { kind: 'limit', limit: 'processes', value: 30 })
  },
)

check('more outputs than allowed', async (builds) => {
  const { outcome } = await builds.run(
    'mkdir $out; i=0; while :; do head -c 1000000 /dev/zero > $out/$i; i=$((i+1)); sleep 0.02; done',
    { env, limits: { ...LIMITS, maxOutputBytes: 5 * MIB } },
  )
  assert.deepEqual(outcome.end, { kind: 'limit', limit: 'output', value: 5 * MIB })
  assert((outcome.diskBytes ?? 0) < 500 * MIB)
})

check('sparse outputs count with their apparent size', async (builds) => {
  const { outcome } = await builds.run('truncate -s 1P $out || truncate -s 8T $out', {
    env,
    limits: { ...LIMITS, maxOutputBytes: 5 * MIB },
  })
  assert.deepEqual(outcome.end, { kind: 'limit', limit: 'output', value: 5 * MIB })
  const undeclared = await builds.run('truncate -s 8T $out', { env, diskLimitBytes: 50 * MIB })
  assert.deepEqual(undeclared.outcome.end, { kind: 'limit', limit: 'disk', value: 50 * MIB })
  const within = await builds.run('head -c 1000000 /dev/zero > $out; truncate -s 8T $HOME/sparse', {
    env: { ...env, HOME: '/build/home' },
    limits: { ...LIMITS, maxOutputBytes: 5 * MIB },
  })
  assert.deepEqual(within.outcome.end, { kind: 'exited', code: 0 })
})

check(
  'a disk bomb ends before the disk is full, and its neighbour does not notice',
  async (builds) => {
    const neighbour = builds.run('head -c 3000000 /dev/zero > work; sleep 1; cat work | wc -c', {
      diskLimitBytes: 20 * MIB,
    })
    const { outcome } = await builds.run('cat /dev/zero > bomb', { diskLimitBytes: 20 * MIB })
    assert.deepEqual(outcome.end, { kind: 'limit', limit: 'disk', value: 20 * MIB })
    assert.equal((await neighbour).stdout, '3000000\n')
    const few = await builds.run('head -c 30000000 /dev/zero > bomb', { diskLimitBytes: 20 * MIB })
    assert.deepEqual(
      few.outcome.end,
      { kind: 'limit', limit: 'disk', value: 20 * MIB },
      'at its end at last',
    )
  },
)

check('empty files count toward the limit @tools', async (builds) => {
  const { outcome } = await builds.run(
    `mkdir $out; perl -e 'for (1..10000) { open my $f, ">", "$ENV{out}/$_" or die }'`,
    { env, diskLimitBytes: 2 * MIB },
  )
  assert.deepEqual(outcome.end, { kind: 'limit', limit: 'disk', value: 2 * MIB })
})

check(
  'a build that exhausts its file descriptors does not affect others @tools',
  async (builds) => {
    const { outcome, stdout } = await builds.run(
      `perl -e 'my @all; for (1..3_000_000) { open my $f, "<", "/dev/null" or last; push @all, $f } print scalar(@all), "\\n"'`,
    )
    assert.deepEqual(outcome.end, { kind: 'exited', code: 0 })
    assert(Number(stdout) > 500 && Number(stdout) < 1_100_000, stdout)
    assert.equal(await builds.output('echo still here'), 'still here\n')
  },
)

check('a process that keeps the pipes open does not delay completion', async (builds) => {
  const mark = uniqueSleep()
  const { outcome, stdout } = await builds.run(
    `echo said; (setsid sh -c 'sleep ${mark}; echo never' &); nohup sleep ${mark} & exit 0`,
  )
  assert.deepEqual(outcome.end, { kind: 'exited', code: 0 })
  assert.match(stdout, /^said\n/)
  assert(outcome.usage.wallMs < 20_000)
  assert.deepEqual(await processesWith(mark), [])
})

check(
  'a frozen build makes no progress and its timeouts are paused @root',
  async (builds, context) => {
    const { of, reasons } = builds.executor.cgroupSupport
    if (of.freeze === undefined) return context.skip(reasons.join('; '))
    const limits = { ...LIMITS, timeoutMs: 4000, maxSilentMs: 2000 }
    const { build, directory } = await builds.start(
      'i=0; while [ $i -lt 100000 ]; do echo $i; i=$((i+1)); sleep 0.01; done',
      { limits },
    )
    let loggedBytes = 0
    const first = new Promise<void>((resolve) =>
      build.onLog((sizeBytes) => {
        loggedBytes = sizeBytes
        resolve()
      }),
    )
    await first
    build.freeze(true)
    // Another build, begun and ended meanwhile, takes longer than the frozen one may be silent.
    await builds.run('sleep 0.2')
    const frozenBytes = loggedBytes
    await builds.run('sleep 2.5')
    assert.equal(loggedBytes, frozenBytes, directory)
    build.freeze(false)
    await until('it goes on', () => loggedBytes > frozenBytes)
    build.freeze(true)
    build.cancel()
    assert.deepEqual((await build.outcome).end, { kind: 'cancelled' })
  },
)

check('a fatal log line ends the build immediately', async (builds) => {
  const limits = { ...LIMITS, fatal: ['out of cheese', 'Kernel panic'] }
  // The line comes in pieces, and in the end without a line feed.
  const { outcome, stdout } = await builds.run(
    'echo "no kernel"; echo panic; printf "[ 1.5] Ker" >&2; sleep 0.3; printf "nel panic - not syncing" >&2; sleep 1000',
    { limits },
  )
  const line = '[ 1.5] Kernel panic - not syncing'
  assert.deepEqual(outcome.end, { kind: 'limit', limit: 'fatal', line })
  assert.equal(stdout, 'no kernel\npanic\n')
  assert(outcome.usage.wallMs < 20_000)
  const { message } = describeExceededLimit({ kind: 'limit', limit: 'fatal', line }, limits)
  assert.equal(message, `printed a line that run.fatal names, and was killed: ${line}`)
})

check('a fatal log line also counts as the last line of a successful build', async (builds) => {
  const limits = { ...LIMITS, fatal: ['Kernel panic'] }
  const { outcome } = await builds.run('head -c 500000 /dev/zero; echo; echo Kernel panic', {
    limits,
  })
  assert.deepEqual(outcome.end, { kind: 'limit', limit: 'fatal', line: 'Kernel panic' })
})

test('bounds: the error message names the exceeded limit and its value', () => {
  const limits = { timeoutMs: 1500, maxSilentMs: 2000, maxLogBytes: 4096 }
  const texts = (['timeout', 'silent', 'log', 'output', 'disk', 'processes'] as const).map(
    (limit) => describeExceededLimit({ kind: 'limit', limit, value: 3 * MIB }, limits),
  )
  assert.deepEqual(
    texts.map(({ message }) => message),
    [
      'ran longer than run.timeout (1.5 s) and was killed',
      'printed nothing for run.max-silent (2 s) and was killed',
      'printed more than run.max-log (4 KiB) and was killed',
      'made more outputs than run.max-output (3 MiB) and was killed',
      'took more of the disk than needs.disk (3 MiB) and was killed',
      'tried to have more than 3145728 processes and was killed',
    ],
  )
  assert.deepEqual(
    texts.map(({ limit, exceeded }) => limit?.name ?? exceeded?.name),
    ['timeout', 'silent', 'log', 'output', 'disk', 'processes'],
  )
})

test('bounds: the default disk limit is the free space minus the reserve, but at least half of the free space', () => {
  const space = { freeBytes: 100, floorBytes: 20 }
  assert.equal(diskLimitOf(7, space), 7)
  assert.equal(diskLimitOf(0, space), 80)
  assert.equal(diskLimitOf(0, { freeBytes: 22, floorBytes: 20 }), 11)
  assert.equal(diskLimitOf(0, undefined), undefined)
})
