/**
 * Runs the core (runner/tiers.ts), another `--tier`, a `--kind` (runner/kinds.ts), or all tests under the given paths.
 * `--title` keeps the tests whose title contains a text. With `--quick` it runs the tests of the given or changed
 * source files.
 *
 * Test files share processes, because a process takes half a second to start and warm code runs faster.
 */
import { globSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, cpus, tmpdir } from 'node:os'
import { basename, join, relative } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { run } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { setTimeout as delay } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { quoteIfNeeded } from '../src/base/quote.ts'
import { changedFiles, checkoutFiles, ROOT } from './runner/checkout.ts'
import { saveDurations } from './runner/durations.ts'
import { eventsOf } from './runner/events-of-runs.ts'
import { groupsOf, parseShard, shardOf, type Group } from './runner/groups.ts'
import { KINDS, startsPrograms } from './runner/kinds.ts'
import { MAIN_JOBS } from './runner/main-jobs.ts'
import { describePlan, planQuickRun, stagesOf } from './runner/quick-plan.ts'
import { TestFinder } from './runner/test-finder.ts'
import { LEFT_OUT, literally, tierOf, TIERS, type Scope } from './runner/tiers.ts'
import { CPU_FILE_ENV, cpuSecondsIn } from './support/cpu-time.ts'
import { lacksSandbox } from './support/namespaces.ts'
import { BASIC_ONLY_ENV, installCommand } from './support/needs.ts'
import { SAMPLE_ENV } from './support/sample.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const { values: options, positionals: prefixes } = parseArgs({
  options: {
    quick: { type: 'boolean', default: false },
    tier: { type: 'string' },
    kind: { type: 'string' },
    title: { type: 'string' },
    shard: { type: 'string' },
  },
  allowPositionals: true,
})
const isQuick = options.quick
const scope = chosenScope()
const hasNoSystemTest = scope === 'core' || scope === 'unit' || scope === 'mesh'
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

/** Folders with CPU-bound tests. Other tests mostly wait for daemons, builds and timeouts. */
const COMPUTING = /^test\/(?:base|files|fuzz|gossip|nix|scheduler|sim|store|views|wire)\//

function chosenScope(): Scope {
  const { tier, kind, title } = options
  if ([tier, kind, title].filter((one) => one !== undefined).length > 1)
    fail('Give only one of --tier, --kind and --title.')
  if (kind !== undefined)
    return (
      KINDS.find((one) => one === kind) ?? fail(`--kind ${kind}: expected unit, mesh or system`)
    )
  if (tier === undefined)
    return isQuick || prefixes.length > 0 || title !== undefined ? 'all' : 'core'
  if (tier === 'all') return tier
  return TIERS.find((one) => one === tier) ?? fail(`--tier ${tier}: expected core, extended or all`)
}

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
    ...(group.isUnit ? [`import ${urlOf('test/runner/unit-guard.ts')}`] : []),
    ...group.files.map((file) => `import ${urlOf(file)}`),
    'recordCpuTime()',
    'failIfLingering()',
  ]
  writeFileSync(path, lines.join('\n'))
  return path
}

const failedGroups = new Set<Group>()
/** The titles of the top-level tests that have passed, failed or been skipped. */
const titles: string[] = []
/** The time of each file's passed tests. A file whose tests were all skipped has no entry. */
const passedMs = { core: new Map<string, number>(), extended: new Map<string, number>() }

async function* runGroup(group: Group): AsyncGenerator<TestEvent> {
  const { files, selection } = group
  const only = options.title === undefined ? selection.only : new RegExp(literally(options.title))
  const module = moduleOf(group)
  const events: AsyncIterable<TestEvent> = run({
    files: [module],
    execArgv: V8_FLAGS,
    env: {
      ...process.env,
      [BASIC_ONLY_ENV]: hasNoSystemTest ? '1' : undefined,
      [SAMPLE_ENV]: scope === 'core' ? '1' : undefined,
      [CPU_FILE_ENV]: scratchOf(group, '.cpu'),
    },
    ...(only !== undefined && { testNamePatterns: [only] }),
    ...(selection.except !== undefined && { testSkipPatterns: [selection.except] }),
    timeout: TEST_MS_MAX,
    signal: AbortSignal.timeout(PROCESS_MS_MAX),
  })
  for await (const event of events) {
    if (event.type === 'test:fail') failedGroups.add(group)
    const isResult = event.type === 'test:pass' || event.type === 'test:fail'
    // A process without a test reports its module as one.
    if (isResult && event.data.nesting === 0 && !event.data.name.endsWith(basename(module)))
      titles.push(event.data.name)
    if (event.type === 'test:pass' && event.data.nesting === 0 && event.data.skip === undefined) {
      const origin = relative(ROOT, event.data.file ?? '')
      // A shared suite defines its tests in another file.
      const file = files.length === 1 ? files[0] : files.find((one) => one === origin)
      if (file !== undefined) {
        const times =
          passedMs[scope === 'core' || scope === 'extended' ? scope : tierOf(file, event.data.name)]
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

/** Outside the system tests, a test that did not run fails the run, unless it needs a sandbox and the machine allows none. */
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
  console.log('\nThis run must not skip these tests:')
  for (const { title, reason } of refused) console.log(`  ${title}\n    ${reason}`)
  process.exitCode = 1
}

/** A test that was renamed must not leave the core unnoticed. */
function judgeMainJobs(files: readonly string[]): void {
  const missing = files
    .flatMap((file) => MAIN_JOBS[file] ?? [])
    .filter((start) => !titles.some((title) => title.startsWith(start)))
  for (const start of missing) {
    console.log(`\nNo test has run for this row of test/runner/main-jobs.ts: ${start}`)
    process.exitCode = 1
  }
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
  if ([...waiting, ...computing].some(({ files }) => files.some(startsPrograms)))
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
  if (options.title !== undefined && prefixes.length === 0)
    fail('--title needs the file or folder of the test.')
  const all = globSync('test/**/*.test.ts', { cwd: ROOT })
  const chosen = (prefixes.length === 0 ? all : namedAmong(all, 'test file')).toSorted()
  const groups = shardOf(groupsOf(chosen, scope), shard)
  if (groups.length === 0)
    fail(`These files have no ${scope} test${options.shard === undefined ? '' : ' in that shard'}.`)
  const isComputing = ({ files: [first = ''], isUnit }: Group): boolean =>
    isUnit || COMPUTING.test(first)
  await runGroups(
    groups.filter((group) => !isComputing(group)),
    groups.filter(isComputing),
  )
  if (process.env['UPDATE_DURATIONS'] === '1') saveDurations(passedMs)
  if (groups.length > COSTLIEST_SHOWN) sayCpuTimes(groups)
  if (options.title !== undefined && titles.length === 0)
    fail(`No test of these files has a title that contains: ${options.title}`)
  if (hasNoSystemTest) judgeSkipped()
  if (scope !== 'core') return
  judgeMainJobs(groups.flatMap(({ files }) => files))
  console.log(`\n${LEFT_OUT}`)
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
    await runGroups(stage.flatMap((file) => groupsOf([file], 'all')))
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
