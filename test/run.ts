/**
 * Runs the core (runner/tiers.ts), another `--tier`, or all tests under the given paths. With `--quick` it runs the
 * tests of the given or changed source files.
 *
 * Test files share processes, because a process takes half a second to start and warm code runs faster. Slow files get
 * their own process and start first.
 */
import { globSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, cpus, tmpdir } from 'node:os'
import { join, relative } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { run } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { setTimeout as delay } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { quoteIfNeeded } from '../src/base/quote.ts'
import { changedFiles, checkoutFiles, importsIn, ROOT } from './runner/checkout.ts'
import { saveDurations } from './runner/durations.ts'
import { eventsOf } from './runner/events-of-runs.ts'
import { ALL, groupsOf, parseShard, shardOf, type Group } from './runner/groups.ts'
import { describePlan, planQuickRun, stagesOf } from './runner/quick-plan.ts'
import { TestFinder } from './runner/test-finder.ts'
import { describeLeftOut, tierOf, TIERS } from './runner/tiers.ts'
import { CPU_FILE_ENV, cpuSecondsIn } from './support/cpu-time.ts'
import { lacksSandbox } from './support/namespaces.ts'
import { CORE_ENV, installCommand } from './support/needs.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const { values: options, positionals: prefixes } = parseArgs({
  options: {
    quick: { type: 'boolean', default: false },
    tier: { type: 'string' },
    shard: { type: 'string' },
  },
  allowPositionals: true,
})
const isQuick = options.quick
const tierName = options.tier ?? (isQuick || prefixes.length > 0 ? 'all' : 'core')
/** Undefined stands for all tests. */
const tier = TIERS.find((one) => one === tierName)
if (tier === undefined && tierName !== 'all')
  fail(`--tier ${tierName}: expected core, extended or all`)
const shard =
  parseShard(options.shard ?? '1/1') ?? fail(`--shard ${options.shard}: expected I/N, such as 2/3`)
const CACHE = join(ROOT, 'node_modules/.cache')
const batches = mkdtempSync(join(tmpdir(), 'mesh-tests-'))
process.on('exit', () => rmSync(batches, { recursive: true, force: true }))

/** A test without a timeout of its own fails after this time; so does a subtest, whatever its parent's timeout is. */
const TEST_MS_MAX = 10 * 60_000
/** Ends a process that spins. */
const PROCESS_MS_MAX = 40 * 60_000
/** Many tests wait for daemons. So this many processes may run beyond one per CPU, if they find idle CPU time. */
const EXTRA_PROCESSES = 2
const COSTLIEST_SHOWN = 5
const IDLE = { cpusMin: 0.25, windowMs: 1_000 }

/** A test file that imports one of these modules starts mesh processes or builds. */
const STARTS_PROGRAMS = new Set([
  'test/support/programs.ts',
  'test/cli/mesh-process.ts',
  'test/e2e/meshes.ts',
  'test/worker/builds.ts',
])
/** Folders with CPU-bound tests. Other tests mostly wait for daemons, builds and timeouts. */
const COMPUTING = /^test\/(?:base|files|fuzz|gossip|nix|scheduler|sim|store|views|wire)\//

const startsPrograms = (imports: readonly string[]): boolean =>
  imports.some((path) => STARTS_PROGRAMS.has(path))

/** Returns the path of a temporary file that belongs to the group. */
const scratchOf = ({ files: [first = ''] }: Group, suffix: string): string =>
  join(batches, `with-${first.replaceAll('/', '-')}${suffix}`)

/** Returns a module with all tests of the group, since the test runner starts a process for each module. */
function moduleOf(group: Group): string {
  const path = scratchOf(group, '.mjs')
  const urlOf = (file: string): string => JSON.stringify(pathToFileURL(join(ROOT, file)))
  const lines = [
    `import { recordCpuTime } from ${urlOf('test/support/cpu-time.ts')}`,
    `import { failIfLingering } from ${urlOf('test/runner/lingering.ts')}`,
    ...group.files.map((file) => `import ${urlOf(file)}`),
    'recordCpuTime()',
    'failIfLingering()',
  ]
  writeFileSync(path, lines.join('\n'))
  return path
}

const failedGroups = new Set<Group>()
/** The time of each file's passed tests. A file whose tests were all skipped has no entry. */
const passedMs = { core: new Map<string, number>(), extended: new Map<string, number>() }

async function* runGroup(group: Group): AsyncGenerator<TestEvent> {
  const { files, selection } = group
  const events: AsyncIterable<TestEvent> = run({
    files: [moduleOf(group)],
    execArgv: V8_FLAGS,
    env: {
      ...process.env,
      [CORE_ENV]: tier === 'core' ? '1' : undefined,
      [CPU_FILE_ENV]: scratchOf(group, '.cpu'),
    },
    ...(selection.kind === 'with' && { testNamePatterns: [selection.tag] }),
    ...(selection.kind === 'without' && { testSkipPatterns: [selection.tag] }),
    timeout: TEST_MS_MAX,
    signal: AbortSignal.timeout(PROCESS_MS_MAX),
  })
  for await (const event of events) {
    if (event.type === 'test:fail') failedGroups.add(group)
    if (event.type === 'test:pass' && event.data.nesting === 0 && event.data.skip === undefined) {
      const origin = relative(ROOT, event.data.file ?? '')
      // A shared suite defines its tests in another file.
      const file = files.length === 1 ? files[0] : files.find((one) => one === origin)
      if (file !== undefined) {
        const times = passedMs[tier ?? tierOf(file, event.data.name)]
        times.set(file, (times.get(file) ?? 0) + event.data.details.duration_ms)
      }
    }
    yield event
  }
}

/** Runs one group after the other, from the first queue that has any. All lanes share the queues. */
async function* lane(
  queues: readonly Group[][],
  mayStart = async (): Promise<boolean> => true,
): AsyncGenerator<TestEvent> {
  for (const queue of queues)
    while (queue.length > 0) {
      if (isQuick && failedGroups.size > 0) return
      const group = (await mayStart()) ? queue.shift() : undefined
      if (group !== undefined) yield* runGroup(group)
    }
}

const idleMs = (): number => cpus().reduce((sum, { times }) => sum + times.idle, 0)
let measuring = Promise.resolve(false)

/** Callers take turns, so that each sees the load of the process that the previous one has started. */
function hasIdleCpu(): Promise<boolean> {
  measuring = measuring.then(async () => {
    const beforeMs = idleMs()
    await delay(IDLE.windowMs)
    return idleMs() - beforeMs >= IDLE.cpusMin * IDLE.windowMs
  })
  return measuring
}

const skipped: { readonly title: string; readonly reason: string }[] = []

async function* noteSkipped(events: AsyncIterable<TestEvent>): AsyncGenerator<TestEvent> {
  for await (const event of events) {
    if (event.type === 'test:pass' && (event.data.skip ?? false) !== false)
      skipped.push({ title: event.data.name, reason: String(event.data.skip) })
    yield event
  }
}

/** A core test that did not run fails the run, unless it needs a sandbox and the machine allows none. */
function judgeSkipped(): void {
  const { excused, refused } = Object.groupBy(skipped, ({ reason }) =>
    reason === lacksSandbox() ? 'excused' : 'refused',
  )
  if (excused !== undefined) {
    console.log('\nThese tests need a sandbox:')
    for (const { title } of excused) console.log(`  ${title}`)
    console.log(`They were skipped, because ${lacksSandbox()}.`)
    console.log(
      'To allow one in Docker or on Ubuntu 24.04, see docs/operating.md#without-a-sandbox',
    )
  }
  if (refused === undefined) return
  console.log('\nThe core must not skip these tests:')
  for (const { title, reason } of refused) console.log(`  ${title}\n    ${reason}`)
  process.exitCode = 1
}

function sayCpuTimes(groups: readonly Group[]): void {
  const times = groups
    .map((group) => ({ ...group, seconds: cpuSecondsIn(scratchOf(group, '.cpu')) }))
    .toSorted((a, b) => b.seconds - a.seconds)
  const total = times.reduce((sum, { seconds }) => sum + seconds, 0)
  console.log(`\nCPU time: ${total.toFixed(0)} s. The processes that used the most:`)
  for (const { files, seconds } of times.slice(0, COSTLIEST_SHOWN)) {
    const more = files.length > 1 ? ` and ${files.length - 1} more` : ''
    console.log(`${seconds.toFixed(0).padStart(6)} s  ${files[0]}${more}`)
  }
}

function sayWhatIsLacking(): void {
  const command = installCommand(skipped.map(({ reason }) => reason))
  if (command === undefined) return
  console.log(
    '\nTests were skipped for programs that are not installed. On Debian, this installs them:',
  )
  console.log(`  ${process.geteuid?.() === 0 ? command : `sudo sh -c ${quoteIfNeeded(command)}`}`)
}

async function runGroups(waiting: Group[], computing: Group[] = []): Promise<void> {
  // Debian installs nginx, nft and other tools in these directories, which are not on a normal user's PATH.
  process.env['PATH'] += ':/usr/sbin:/sbin'
  process.env['NODE_COMPILE_CACHE'] ??= join(CACHE, 'compiled')
  // Bundle the programs once here, or each of the first test processes would do so.
  if (
    [...waiting, ...computing]
      .flatMap(({ files }) => files)
      .some((file) => startsPrograms(importsIn(file)))
  )
    await import('./support/programs.ts')
  // Daemons have real deadlines, so only one process computes beside them.
  const runs = [
    lane([computing, waiting]),
    ...Array.from({ length: availableParallelism() - 1 }, () => lane([waiting, computing])),
    ...Array.from({ length: EXTRA_PROCESSES }, () => lane([waiting], hasIdleCpu)),
  ]
  // Each running group has its own listeners on the process.
  process.setMaxListeners(0)
  // The test runner would swallow an unhandled error, and all later failures too.
  await pipeline(eventsOf(runs), noteSkipped, new spec(), process.stdout, { end: false }).catch(
    (error: unknown) => {
      console.error('the results of the tests cannot be told:', error)
      process.exitCode = 1
    },
  )
  for (const { files } of failedGroups)
    console.log(`\nTo repeat a process that failed: npm test -- ${files.join(' ')}`)
  sayWhatIsLacking()
}

function fail(message: string): never {
  console.error(message)
  process.exit(1)
}

/** Returns the files that the command line names. Each prefix must match, or a typo would go unnoticed. */
function namedAmong(files: readonly string[], kind: string): string[] {
  const named = prefixes.flatMap((prefix) => {
    const start = relative(ROOT, prefix) + (prefix.endsWith('/') ? '/' : '')
    const matching = files.filter((file) => file.startsWith(start))
    return matching.length > 0 ? matching : fail(`No ${kind} has a path that begins with ${prefix}`)
  })
  return [...new Set(named)]
}

async function runNamed(): Promise<void> {
  const all = globSync('test/**/*.test.ts', { cwd: ROOT })
  const chosen = (prefixes.length === 0 ? all : namedAmong(all, 'test file')).toSorted()
  const groups = shardOf(groupsOf(chosen, tier), shard, tier)
  if (groups.length === 0) fail('No test is in that tier and shard.')
  const isComputing = ({ files: [first = ''] }: Group): boolean => COMPUTING.test(first)
  await runGroups(
    groups.filter((group) => !isComputing(group)),
    groups.filter(isComputing),
  )
  if (process.env['UPDATE_DURATIONS'] === '1') saveDurations(passedMs)
  if (groups.length > COSTLIEST_SHOWN) sayCpuTimes(groups)
  if (tier !== 'core') return
  judgeSkipped()
  console.log(`\n${describeLeftOut(all)}`)
}

async function runQuick(): Promise<void> {
  const files = checkoutFiles()
  const changed = prefixes.length === 0 ? changedFiles() : namedAmong(files, 'file')
  if (changed.length === 0)
    return console.log(
      'Nothing has changed since main. Name what to test: npm run test:quick -- src/jobs',
    )
  const finder = new TestFinder(files)
  const testsByFile = new Map(changed.map((file) => [file, finder.testsOf(file)]))
  const plan = planQuickRun([...testsByFile.values()])
  for (const stage of stagesOf(plan)) {
    console.log(`Running ${stage.join(' ')}\n`)
    await runGroups(stage.map((file) => ({ files: [file], selection: ALL })))
    if (failedGroups.size > 0)
      return console.log('No test file was started after the first failure.')
  }
  if (plan.chosen.length > 0) console.log(`\n${describePlan(plan)}`)
  const passed = new Set([...passedMs.core.keys(), ...passedMs.extended.keys()])
  const untested = changed.filter(
    (file) => !testsByFile.get(file)?.some((test) => passed.has(test)),
  )
  if (untested.length > 0) console.log(`No test ran for ${untested.join(' ')}`)
  if (passed.size === 0 || untested.some((file) => file.startsWith('src/') && files.includes(file)))
    fail('Add a test, name one in test/runner/indirect-tests.ts, or run npm run test:all.')
}

await (isQuick ? runQuick() : runNamed())
// An orphan of a failed test may still hold a pipe to this process.
process.stdout.write('', () => process.exit())
