/**
 * Runs the core (runner/tiers.ts), another `--tier`, or all tests under the given paths. `--title` keeps the tests whose
 * title contains a text. With `--quick` it runs the tests of the given or changed source files.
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
import { quoteIfNeeded } from '../src/base/quote.ts'
import { changedFiles, checkoutFiles, ROOT } from './runner/checkout.ts'
import { CI_NEEDS } from './runner/ci-tests.ts'
import { cpuTimesIn } from './runner/cpu-time.ts'
import { saveDurations } from './runner/durations.ts'
import { eventsOf } from './runner/events-of-runs.ts'
import { groupsOf, type Group } from './runner/groups.ts'
import { startsPrograms, withHelpers } from './runner/kinds.ts'
import { describePlan, planQuickRun, stagesOf } from './runner/quick-plan.ts'
import { TestFinder } from './runner/test-finder.ts'
import { LEFT_OUT, LISTED, TIERS, type Tier } from './runner/tiers.ts'
import { lacksSandbox } from './support/namespaces.ts'
import { ALLOWED_ENV, installCommand } from './support/needs.ts'
import { parseOrExit } from './support/parse-or-exit.ts'
import { FIRST_SEED, SAMPLE_ENV, SEED_ENV } from './support/sample.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const USAGE = 'usage: npm test -- [PATH...] [--title TEXT | --tier core|ci|all | --quick]'
const { values: options, positionals: prefixes } = parseOrExit(USAGE, {
  options: {
    quick: { type: 'boolean', default: false },
    tier: { type: 'string' },
    title: { type: 'string' },
  },
  allowPositionals: true,
})
const isQuick = options.quick
const tier = chosenTier()
const CACHE = join(ROOT, 'node_modules/.cache')
const batches = mkdtempSync(join(tmpdir(), 'mesh-tests-'))
process.on('exit', () => rmSync(batches, { recursive: true, force: true }))

/** A test that hangs fails after this time. No test has a timeout of its own. */
const TEST_MS_MAX = 20 * 60_000
/** Ends a process that spins. */
const PROCESS_MS_MAX = 60 * 60_000
/** Many tests wait for daemons. So this many processes may run beyond one per CPU, if they find idle CPU time. */
const EXTRA_PROCESSES = 2
const COSTLIEST_SHOWN = 5
const IDLE = { cpusMin: 0.25, windowMs: 1_000 }

/** Folders with CPU-bound tests. Other tests mostly wait for daemons, builds and timeouts. */
const COMPUTING = /^test\/(?:base|files|fuzz|gossip|nix|scheduler|sim|store|views|wire)\//

const ALLOWED_NEEDS: Readonly<Record<Tier, string | undefined>> = {
  core: '',
  ci: CI_NEEDS.join(', '),
  all: undefined,
}

function chosenTier(): Tier {
  if (options.tier === undefined)
    return isQuick || prefixes.length > 0 || options.title !== undefined ? 'all' : 'core'
  if (options.title !== undefined) fail('Give only one of --tier and --title.')
  return (
    TIERS.find((one) => one === options.tier) ??
    fail(`--tier ${options.tier}: expected core, ci or all`)
  )
}

/** Returns the path of a temporary file that belongs to the group. */
const scratchOf = ({ files: [first = ''] }: Group, suffix: string): string =>
  join(batches, `with-${first.replaceAll('/', '-')}${suffix}`)

/** Returns a module with all tests of the group, since the test runner starts a process for each module. */
function moduleOf(group: Group): string {
  const path = scratchOf(group, '.mjs')
  const urlOf = (file: string): string => JSON.stringify(pathToFileURL(join(ROOT, file)))
  const lines = [
    `import ${urlOf('test/runner/seed.ts')}`,
    `import { recordCpuTimes } from ${urlOf('test/runner/cpu-time.ts')}`,
    `import { failIfLingering } from ${urlOf('test/runner/lingering.ts')}`,
    ...(group.isUnit ? [`import ${urlOf('test/runner/unit-guard.ts')}`] : []),
    ...group.files.map((file) => `import ${urlOf(file)}`),
    `recordCpuTimes(${JSON.stringify(scratchOf(group, '.cpu'))})`,
    'failIfLingering()',
  ]
  writeFileSync(path, lines.join('\n'))
  return path
}

const failedGroups = new Set<Group>()
/** The titles of the top-level tests that have passed, failed or been skipped. */
const titles: string[] = []
/** The CPU seconds of each file of which a test has run. */
const cpuSeconds = new Map<string, number>()

/** Adds up the times of a group's tests, given the files of its top-level titles. */
function noteCpuTimes(group: Group, origins: ReadonlyMap<string, string>): void {
  for (const file of origins.values()) cpuSeconds.set(file, 0)
  for (const [fullName, seconds] of cpuTimesIn(scratchOf(group, '.cpu'))) {
    const isOwn = ([title]: [string, string]): boolean => `${fullName} > `.startsWith(`${title} > `)
    const [, file] = origins.entries().find(isOwn) ?? []
    if (file !== undefined) cpuSeconds.set(file, (cpuSeconds.get(file) ?? 0) + seconds)
  }
}

async function* runGroup(group: Group): AsyncGenerator<TestEvent> {
  const { files, selection } = group
  const only =
    options.title === undefined ? selection.only : new RegExp(RegExp.escape(options.title))
  const module = moduleOf(group)
  const events: AsyncIterable<TestEvent> = run({
    files: [module],
    execArgv: V8_FLAGS,
    env: {
      ...process.env,
      [ALLOWED_ENV]: ALLOWED_NEEDS[tier],
      [SAMPLE_ENV]: tier === 'all' ? undefined : '1',
    },
    ...(only !== undefined && { testNamePatterns: [only] }),
    ...(selection.except !== undefined && { testSkipPatterns: [selection.except] }),
    timeout: TEST_MS_MAX,
    signal: AbortSignal.timeout(PROCESS_MS_MAX),
  })
  const origins = new Map<string, string>()
  for await (const event of events) {
    if (event.type === 'test:fail') failedGroups.add(group)
    const isResult = event.type === 'test:pass' || event.type === 'test:fail'
    // A process without a test reports its module as one.
    if (isResult && event.data.nesting === 0 && !event.data.name.endsWith(basename(module))) {
      titles.push(event.data.name)
      // A shared suite defines its tests in a helper.
      const origin = relative(ROOT, event.data.file ?? '')
      const file = files.find((one) => withHelpers(one).includes(origin))
      if (file !== undefined && event.data.skip === undefined) origins.set(event.data.name, file)
    }
    yield event
  }
  noteCpuTimes(group, origins)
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

/** In the core and in CI, a test that did not run fails the run, unless it needs a sandbox and the machine allows none. */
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

/** A test that was renamed must not leave its tier unnoticed. */
function judgeListed(files: readonly string[]): void {
  const missing = files
    .flatMap((file) => LISTED[tier][file] ?? [])
    .filter((start) => !titles.some((title) => title.startsWith(start)))
  for (const start of missing) {
    console.log(`\nNo test has run for this title, which test/runner lists for ${tier}: ${start}`)
    process.exitCode = 1
  }
}

function sayCpuTimes(): void {
  const total = cpuSeconds.values().reduce((sum, seconds) => sum + seconds, 0)
  console.log(`\nCPU time of the tests: ${total.toFixed(0)} s. The files that used the most:`)
  const costliest = [...cpuSeconds].toSorted(([, a], [, b]) => b - a).slice(0, COSTLIEST_SHOWN)
  for (const [file, seconds] of costliest)
    console.log(`${seconds.toFixed(0).padStart(6)} s  ${file}`)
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
  const seed = FIRST_SEED === 0 ? '' : `${SEED_ENV}=${FIRST_SEED} `
  for (const { files } of failedGroups)
    console.log(`\nTo repeat a process that failed: ${seed}npm test -- ${files.join(' ')}`)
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
  const groups = groupsOf(chosen, tier)
  if (groups.length === 0) fail(`These files have no test of the tier ${tier}.`)
  const isComputing = ({ files: [first = ''], isUnit }: Group): boolean =>
    isUnit || COMPUTING.test(first)
  await runGroups(
    groups.filter((group) => !isComputing(group)),
    groups.filter(isComputing),
  )
  if (process.env['UPDATE_DURATIONS'] === '1' && tier === 'all' && options.title === undefined)
    saveDurations(cpuSeconds)
  if (cpuSeconds.size > COSTLIEST_SHOWN) sayCpuTimes()
  if (options.title !== undefined && titles.length === 0)
    fail(`No test of these files has a title that contains: ${options.title}`)
  if (tier === 'all') return
  judgeSkipped()
  judgeListed(groups.flatMap(({ files }) => files))
  if (tier === 'core' && prefixes.length === 0) console.log(`\n${LEFT_OUT}`)
}

async function runQuick(): Promise<void> {
  const files = checkoutFiles()
  const changed = prefixes.length === 0 ? changedFiles() : namedAmong(files, 'file')
  if (changed.length === 0)
    return console.log(
      'Nothing has changed since main. Name what to test: npm test -- --quick src/jobs',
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
  const passed = new Set(cpuSeconds.keys())
  const untested = changed.filter(
    (file) => !testsByFile.get(file)?.some((test) => passed.has(test)),
  )
  if (untested.length > 0) console.log(`No test ran for ${untested.join(' ')}`)
  if (passed.size === 0 || untested.some((file) => file.startsWith('src/') && files.includes(file)))
    fail('Add a test, or name one in test/runner/indirect-tests.ts.')
}

await (isQuick ? runQuick() : runNamed())
// An orphan of a failed test may still hold a pipe to this process.
process.stdout.write('', () => process.exit())
