/**
 * Runs all tests, the tests under the given paths, or with `--quick` the tests of the given or changed source files.
 *
 * Test files share processes, because a process takes half a second to start and warm code runs faster. Slow files get
 * their own process and start first.
 */
import { globSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, cpus, tmpdir } from 'node:os'
import { dirname, join, relative } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { run } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { setTimeout as delay } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { crc32 } from 'node:zlib'
import { quoteIfNeeded } from '../src/base/quote.ts'
import { changedFiles, checkoutFiles, importsIn, ROOT } from './runner/checkout.ts'
import { saveDurations } from './runner/durations.ts'
import { eventsOf } from './runner/events-of-runs.ts'
import { describePlan, planQuickRun, stagesOf } from './runner/quick-plan.ts'
import { TestFinder } from './runner/test-finder.ts'
import { installCommand } from './support/needs.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const {
  values: { quick: isQuick },
  positionals: prefixes,
} = parseArgs({
  options: { quick: { type: 'boolean', default: false } },
  allowPositionals: true,
})
const CACHE = join(ROOT, 'node_modules/.cache')
const batches = mkdtempSync(join(tmpdir(), 'mesh-tests-'))
process.on('exit', () => rmSync(batches, { recursive: true, force: true }))

/** A test without a timeout of its own fails after this time; so does a subtest, whatever its parent's timeout is. */
const TEST_MS_MAX = 10 * 60_000
/** Ends a process that spins, or that a failed test keeps alive. */
const PROCESS_MS_MAX = 40 * 60_000
/** Many tests wait for daemons. So this many processes may run beyond one per CPU, if they find idle CPU time. */
const EXTRA_PROCESSES = 2
const IDLE = { cpusMin: 0.25, windowMs: 1_000 }

/**
 * The order in which files start, by path prefix, and the number of processes that they share. Other files come last,
 * in one process for each folder.
 */
const ORDER: readonly (readonly [start: string, processes: number | 'each'])[] = [
  // The slowest files: they wait for leases and timeouts, or build and install a lot.
  ['test/e2e/rust', 'each'],
  ['test/e2e/storage', 'each'],
  ['test/e2e/roots/failover', 'each'],
  ['test/e2e/vm/vm', 'each'],
  ['test/e2e/partition', 'each'],
  ['test/e2e/tree-network', 'each'],
  ['test/e2e/install', 'each'],
  ['test/e2e/packages', 'each'],
  ['test/e2e/provision', 'each'],
  ['test/e2e/tutorial', 'each'],
  ['test/e2e/printed-lines', 'each'],
  ['test/e2e/cross', 'each'],
  ['test/e2e/images', 'each'],
  ['test/e2e/registry', 'each'],
  ['test/e2e/bucket/', 'each'],
  ['test/e2e/malice', 'each'],
  ['test/e2e/init', 'each'],
  ['test/e2e/shutdown', 'each'],
  ['test/e2e/survive-worker', 'each'],
  ['test/e2e/tree', 'each'],
  ['test/compat/', 'each'],
  ['test/web/dashboard', 'each'],
  ['test/web/big-mesh', 'each'],
  ['test/sim/', 3],
  ['test/e2e/', 12],
  ['test/node/', 4],
  ['test/build/sandbox/sealed', 'each'],
  ['test/build/jobserver/job-control', 'each'],
  // This file changes the umask of its process.
  ['test/build/sandbox/umask', 'each'],
  ['test/build/', 8],
  ['test/examples/', 2],
  ['test/cli/commands/commands', 'each'],
  ['test/cli/jobserver', 'each'],
  // These files modify the process environment.
  ['test/store/registry/outward', 'each'],
  ['test/client/options/moment', 'each'],
  ['test/compile/', 2],
  ['test/cli/', 2],
  ['test/scheduler/', 2],
  ['test/store/', 2],
]
/** A test file that imports one of these modules starts mesh processes or builds. */
const STARTS_PROGRAMS = new Set([
  'test/support/programs.ts',
  'test/cli/mesh-process.ts',
  'test/e2e/meshes.ts',
  'test/build/builds.ts',
])
/** Folders with CPU-bound tests. Other tests mostly wait for daemons, builds and timeouts. */
const COMPUTING = /^test\/(?:base|files|fuzz|gossip|nix|scheduler|sim|store|views|wire)\//

const startsPrograms = (imports: readonly string[]): boolean =>
  imports.some((path) => STARTS_PROGRAMS.has(path))

/** The files of one process. */
type Group = readonly string[]

/** Returns the groups in the order of their start. A file's group depends on its path alone, so a new file moves no other. */
function groupsOf(files: readonly string[]): Group[] {
  const left = new Set(files)
  const ordered = ORDER.flatMap(([start, processes]) => {
    const own = [...left].filter((file) => file.startsWith(start))
    for (const file of own) left.delete(file)
    return [
      ...Map.groupBy(own, (file) =>
        processes === 'each' ? file : crc32(file) % processes,
      ).values(),
    ]
  })
  return [...ordered, ...Map.groupBy(left, (file) => dirname(file).split('/')[1]).values()]
}

/** Returns a module with all tests of the group, since the test runner starts a process for each module. */
function moduleOf(group: Group): string {
  const [first = ''] = group
  if (group.length === 1) return join(ROOT, first)
  const path = join(batches, `with-${first.replaceAll('/', '-')}.mjs`)
  const imports = group.map((file) => `import ${JSON.stringify(pathToFileURL(join(ROOT, file)))}\n`)
  writeFileSync(path, imports.join(''))
  return path
}

const failedGroups = new Set<Group>()
/** The time of each file's passed tests. A file whose tests were all skipped has no entry. */
const passedMs = new Map<string, number>()

async function* runGroup(group: Group): AsyncGenerator<TestEvent> {
  const events: AsyncIterable<TestEvent> = run({
    files: [moduleOf(group)],
    execArgv: V8_FLAGS,
    timeout: TEST_MS_MAX,
    signal: AbortSignal.timeout(PROCESS_MS_MAX),
  })
  for await (const event of events) {
    if (event.type === 'test:fail') failedGroups.add(group)
    if (event.type === 'test:pass' && event.data.nesting === 0 && event.data.skip === undefined) {
      const origin = relative(ROOT, event.data.file ?? '')
      // A shared suite defines its tests in another file.
      const file = group.length === 1 ? group[0] : group.find((one) => one === origin)
      if (file !== undefined)
        passedMs.set(file, (passedMs.get(file) ?? 0) + event.data.details.duration_ms)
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

/** The reason for each skipped test. */
const reasons: string[] = []

async function* noteSkipped(events: AsyncIterable<TestEvent>): AsyncGenerator<TestEvent> {
  for await (const event of events) {
    if (event.type === 'test:pass' && typeof event.data.skip === 'string')
      reasons.push(event.data.skip)
    yield event
  }
}

function sayWhatIsLacking(): void {
  const command = installCommand(reasons)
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
  if ([...waiting, ...computing].flat().some((file) => startsPrograms(importsIn(file))))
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
  for (const group of failedGroups)
    console.log(`\nTo repeat a process that failed: npm test -- ${group.join(' ')}`)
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
  await runGroups(
    groupsOf(chosen.filter((file) => !COMPUTING.test(file))),
    groupsOf(chosen.filter((file) => COMPUTING.test(file))),
  )
  if (process.env['UPDATE_DURATIONS'] === '1' && failedGroups.size === 0) saveDurations(passedMs)
}

async function runQuick(): Promise<void> {
  const files = checkoutFiles()
  const changed = prefixes.length === 0 ? changedFiles() : namedAmong(files, 'file')
  if (changed.length === 0)
    fail('Nothing has changed since main. Name what to test: npm run test:quick -- src/jobs')
  const finder = new TestFinder(files)
  const testsByFile = new Map(changed.map((file) => [file, finder.testsOf(file)]))
  const plan = planQuickRun([...testsByFile.values()])
  for (const stage of stagesOf(plan)) {
    console.log(`Running ${stage.join(' ')}\n`)
    await runGroups(stage.map((file) => [file]))
    if (failedGroups.size > 0)
      return console.log('No test file was started after the first failure.')
  }
  if (plan.chosen.length > 0) console.log(`\n${describePlan(plan)}`)
  const untested = changed.filter(
    (file) => !testsByFile.get(file)?.some((test) => passedMs.has(test)),
  )
  if (untested.length > 0) console.log(`No test ran for ${untested.join(' ')}`)
  if (
    passedMs.size === 0 ||
    untested.some((file) => file.startsWith('src/') && files.includes(file))
  )
    fail('Add a test, name one in test/runner/indirect-tests.ts, or run npm test.')
}

await (isQuick ? runQuick() : runNamed())
