/** Real make and ninja under a build's jobserver, in each sandbox, with the job limit changing as they run. @tools */
import assert from 'node:assert/strict'
import { existsSync, readdirSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { lacks } from '../../support/needs.ts'
import { Builds, readRun, whyNot } from '../builds.ts'
import { startedByThreads } from '../threaded-program.ts'
import {
  count,
  lastOver,
  mostAtOnce,
  parallelWork,
  WorkEvents,
  type WorkTool,
} from '../parallel-work.ts'

/**
 * Number of finished jobs within which parallelism must drop from 6 to 2. The real figure depends on machine load
 * (bench/jobs/jobs.bench.ts); a tool that never lost tokens would run all 2000 jobs.
 */
const ENDS_MAX = 400
const SHOW = 'env | sort; [ -e /proc/self/fd/198 ] && echo has 198; :'

async function growAndShrink(builds: Builds, tool: WorkTool): Promise<void> {
  const { script, path, inputs } = parallelWork(tool, { jobs: 2000, seconds: 0.2 })
  const { build, directory } = await builds.start(script, {
    jobs: 2,
    inputs,
    env: { PATH: path, HOME: '/build/home' },
  })
  const work = new WorkEvents(directory)
  await until('some jobs ran', () => work.started >= 6)
  assert.equal(mostAtOnce(work.read()), 2, 'before it was given more')
  build.setJobs(6)
  await until('it runs six at once', () => work.running === 6)
  build.setJobs(2)
  const from = work.read().length
  await until('it runs no more than two at once', () => {
    const events = work.read()
    return count(events.slice(lastOver(events, 2)), 's') >= 10
  })
  const events = work.read()
  const ends = count(events.slice(from, lastOver(events, 2)), 'e')
  assert(ends <= ENDS_MAX, `${ends} jobs ended before it ran only two`)
  build.cancel()
  const ran = await readRun(await build.outcome, directory)
  assert.doesNotMatch(ran.stderr, /make|ninja|jobserver/)
}

for (const kind of ['plain', 'helper'] as const) {
  test(
    `job control: the system make follows changes to the job limit (${kind})`,
    { skip: lacks('make') },
    async (context) => {
      await using builds = await Builds.open({ allowsSandbox: kind !== 'plain' })
      if (kind !== 'plain' && builds.sandbox.method !== kind) context.skip(whyNot(builds))
      else await growAndShrink(builds, 'make')
    },
  )
}

for (const tool of ['newer make', 'newer ninja'] as const)
  for (const kind of ['plain', 'helper'] as const)
    test(
      `job control: ${tool} follows changes to the job limit (${kind})`,
      { skip: lacks('a newer make and ninja') },
      async () => {
        await using builds = await Builds.open({ allowsSandbox: kind !== 'plain' })
        await growAndShrink(builds, tool)
      },
    )

test(
  "job control: the jobserver style matches the make in the build's PATH",
  { skip: lacks('make') },
  async (context) => {
    await using builds = await Builds.open()
    const older = await builds.output(SHOW, { jobs: 3 })
    assert.match(older, /^BUILDTOKEN=1-[0-9a-f]{24}$/m)
    assert.match(older, /^NIX_BUILD_CORES=3$/m)
    const isOld = /^GNU Make 4\.[23]\b/m.test(await builds.output('make --version'))
    if (isOld) {
      assert.match(older, /^MAKEFLAGS=-j --jobserver-auth=198,199$/m)
      assert.match(older, /^has 198$/m)
    }
    const lacking = lacks('a newer make and ninja')
    if (lacking !== false) return context.skip(lacking)
    const { inputs, path } = parallelWork('newer make', { jobs: 1, seconds: 0 })
    const newer = await builds.output(SHOW, { jobs: 3, inputs, env: { PATH: path } })
    assert.match(newer, /^MAKEFLAGS=-j --jobserver-auth=fifo:\/build\/control\/jobserver$/m)
    assert.match(newer, /^CARGO_MAKEFLAGS=-j --jobserver-auth=fifo:\/build\/control\/jobserver$/m)
    assert.doesNotMatch(newer, /^has/m)
  },
)

test("job control: a derivation's own MAKEFLAGS is not overridden", async () => {
  await using builds = await Builds.open()
  const env = { PATH: '/usr/bin:/bin', MAKEFLAGS: '-k', NIX_BUILD_CORES: '99' }
  const shown = await builds.output('echo "$MAKEFLAGS $NIX_BUILD_CORES"', { jobs: 3, env })
  assert.equal(shown, '-k 99\n')
})

test("job control: the daemon's environment does not leak into builds", async () => {
  const kept = process.env['MAKEFLAGS']
  process.env['MAKEFLAGS'] = '-j --jobserver-auth=fifo:/nowhere'
  process.env['BUILDSOCKET'] = '/nowhere'
  try {
    await using builds = await Builds.open()
    assert.doesNotMatch(await builds.output('env'), /nowhere|MAKEFLAGS|BUILDSOCKET/)
    assert.doesNotMatch(await builds.output('env', { jobs: 2 }), /nowhere/)
  } finally {
    if (kept === undefined) delete process.env['MAKEFLAGS']
    else process.env['MAKEFLAGS'] = kept
    delete process.env['BUILDSOCKET']
  }
})

test(
  "job control: a killed build's jobserver is removed and its tokens can be reassigned",
  { skip: lacks('make') },
  async () => {
    await using builds = await Builds.open()
    const hog = parallelWork('make', { jobs: 50, seconds: 1000 })
    const first = await builds.start(hog.script, { jobs: 6 })
    const eaten = new WorkEvents(first.directory)
    await until('it has taken all of its tokens', () => eaten.running === 6)
    const other = parallelWork('make', { jobs: 2000, seconds: 0.1 })
    const second = await builds.start(other.script, { jobs: 2, jobsMost: 8 })
    const work = new WorkEvents(second.directory)
    await until('the other one runs', () => work.started > 4)
    assert.equal(mostAtOnce(work.read()), 2)
    first.build.cancel()
    await first.build.outcome
    assert(!existsSync(join(first.directory, 'control', 'buildsocket')))
    assert(!existsSync(join(first.directory, 'control', 'jobserver')))
    // The killed build's tokens can be granted again.
    second.build.setJobs(8)
    await until('it runs eight at once', () => work.running === 8)
    second.build.cancel()
    await second.build.outcome
  },
)

test(
  'job control: tokens that one build leaves idle are lent to another',
  { skip: lacks('make') },
  async () => {
    await using builds = await Builds.open()
    const idle = await builds.start('sleep 1000', { jobs: 6 })
    const { script } = parallelWork('make', { jobs: 2000, seconds: 0.1 })
    const busy = await builds.start(script, { jobs: 2, jobsMost: 10 })
    const work = new WorkEvents(busy.directory)
    // Its own two, plus four of the idle build's five tokens. The last is kept to detect new demand.
    await until('it runs six at once', () => work.running === 6)
    assert.equal(mostAtOnce(work.read()), 6)
    for (const { build } of [idle, busy]) build.cancel()
    await Promise.all([idle.build.outcome, busy.build.outcome])
  },
)

test(
  "job control: a build's jobserver tokens are not lent out while processes started by its threads are busy",
  { skip: lacks('make') },
  async () => {
    await using builds = await Builds.open({ allowsSandbox: false })
    // The build must keep running afterwards, since a finished build has no tokens to lend.
    const spin = 'touch "started-$$"; while [ ! -e ended ]; do :; done; exec sleep 1000'
    const program = [process.execPath, '-e', startedByThreads(6, spin)]
    const threaded = await builds.start(program, { jobs: 6 })
    const work = join(threaded.directory, 'work')
    const busyCount = (): number =>
      existsSync(work) ? readdirSync(work).filter((name) => name.startsWith('started-')).length : 0
    await until('six processes are busy', () => busyCount() === 6)
    const other = parallelWork('make', { jobs: 2000, seconds: 0.1 })
    const second = await builds.start(other.script, { jobs: 2, jobsMost: 10 })
    const events = new WorkEvents(second.directory)
    await until('the pool has looked at both often', () => events.started >= 24)
    assert.equal(mostAtOnce(events.read()), 2)
    await writeFile(join(work, 'ended'), '')
    await until('the tokens are lent', () => events.running > 2)
    for (const { build } of [threaded, second]) build.cancel()
    await Promise.all([threaded.build.outcome, second.build.outcome])
  },
)

test('job control: a build that exceeds its CPU allotment gets one note in its log', async () => {
  await using builds = await Builds.open()
  const spin = 'for i in 1 2 3 4 5 6; do (while :; do :; done) & done; wait'
  const { build, directory } = await builds.start(spin, { jobs: 1 })
  let sizeBytes = 0
  build.onLog((size) => {
    sizeBytes = size
  })
  await until('it is told', () => sizeBytes > 0)
  build.cancel()
  const ran = await readRun(await build.outcome, directory)
  assert.match(ran.notes, /^note: it keeps \d+\.\d processors busy and was given 1: /)
  assert.equal(ran.notes.split('note: ').length, 2)
})

test(
  'job control: BUILDSOCKET works inside the sandbox and reports each new limit',
  { skip: lacks('perl') },
  async () => {
    await using builds = await Builds.open()
    const client = `use IO::Socket::UNIX;
my $s = IO::Socket::UNIX->new(Peer => $ENV{BUILDSOCKET}) or die "connect: $!";
syswrite $s, $ENV{BUILDTOKEN}; syswrite $s, "\\r\\n";
while (<$s>) { s/\\r\\n//; syswrite STDOUT, "$_\\n"; exit 0 if $_ == 3 }
exit 1`
    const { build, directory } = await builds.start(['perl', '-e', client], { jobs: 8 })
    const sizes = new Set<number>()
    build.onLog((sizeBytes) => {
      sizes.add(sizeBytes)
      build.setJobs(sizes.size === 1 ? 5 : 3)
    })
    const ran = await readRun(await build.outcome, directory)
    assert.deepEqual(ran.outcome.end, { kind: 'exited', code: 0 }, ran.stderr)
    assert.equal(ran.stdout, '8\n5\n3\n')
  },
)
