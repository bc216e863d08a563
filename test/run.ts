/**
 * Runs all tests, the tests under the given paths, or with `--quick` the tests affected by changes since `main`.
 *
 * Test files share processes, because a process takes half a second to start and warm code runs faster. Slow files get
 * their own process and start first.
 */
import { spawnSync } from 'node:child_process'
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, cpus, tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { run } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { setTimeout as delay } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { crc32 } from 'node:zlib'
import { quoteIfNeeded } from '../src/base/quote.ts'
import { eventsOf } from './support/events-of-runs.ts'
import { installCommand } from './support/needs.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const ROOT = join(import.meta.dirname, '..')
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
  ['test/build/', 8],
  ['test/examples/', 2],
  ['test/cli/commands/commands', 'each'],
  ['test/cli/jobserver', 'each'],
  // These files modify the process environment.
  ['test/store/outward', 'each'],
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
/** Folders that `--quick` skips, in addition to files that start programs. */
const SLOW = ['test/sim/', 'test/build/', 'test/examples/', 'test/fuzz/']

function git(...args: readonly string[]): string[] {
  const { status, stdout } = spawnSync('git', args, { cwd: ROOT, encoding: 'utf8' })
  return status === 0 ? stdout.split('\n').filter(Boolean) : []
}

/** Returns the test files that are or import `path`, or else the files in the corresponding folder of `test`. */
function testsOf(path: string, importsOf: ReadonlyMap<string, ReadonlySet<string>>): string[] {
  const files = [...importsOf.keys()]
  const direct = files.filter((file) => file === path || importsOf.get(file)?.has(path))
  if (direct.length > 0 || !/^(?:src|test)\//.test(path)) return direct
  const folders = dirname(path).split('/').slice(1)
  for (; folders.length > 0; folders.pop()) {
    const mirrored = files.filter((file) => file.startsWith(`test/${folders.join('/')}/`))
    if (mirrored.length > 0) return mirrored
  }
  return []
}

/** Returns the paths of a file's direct relative imports. */
function importsIn(file: string): string[] {
  const text = readFileSync(join(ROOT, file), 'utf8')
  return [...text.matchAll(/\bfrom '(\.[^']+)'/g)].map((match) =>
    join(dirname(file), match[1] ?? ''),
  )
}

const startsPrograms = (imports: readonly string[]): boolean =>
  imports.some((path) => STARTS_PROGRAMS.has(path))

/** Returns the test files affected by changes since `main`, except files that start daemons. */
function quick(files: readonly string[]): string[] {
  const importsOf = new Map<string, ReadonlySet<string>>()
  for (const file of files) {
    const imports = importsIn(file)
    const isSlow = SLOW.some((start) => file.startsWith(start))
    if (!isSlow && !startsPrograms(imports)) importsOf.set(file, new Set(imports))
  }
  const [base = 'HEAD'] = git('merge-base', 'HEAD', 'main')
  const untracked = git('ls-files', '--others', '--exclude-standard')
  const changed = [...git('diff', '--name-only', base), ...untracked]
  return [...new Set(changed.flatMap((path) => testsOf(path, importsOf)))]
}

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

async function* runGroup(group: Group): AsyncGenerator<TestEvent> {
  const events: AsyncIterable<TestEvent> = run({
    files: [moduleOf(group)],
    execArgv: V8_FLAGS,
    timeout: TEST_MS_MAX,
    signal: AbortSignal.timeout(PROCESS_MS_MAX),
  })
  for await (const event of events) {
    if (event.type === 'test:fail') failedGroups.add(group)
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

const args = process.argv.slice(2)
const all = globSync('test/**/*.test.ts', { cwd: ROOT }).toSorted()
const paths = args.filter((arg) => arg !== '--quick')
const below = all.filter(
  (file) => paths.length === 0 || paths.some((path) => file.startsWith(path)),
)
const chosen = args.includes('--quick') ? quick(below) : below
if (chosen.length === 0) console.log('no test is concerned')
else {
  // Debian installs nginx, nft and other tools in these directories, which are not on a normal user's PATH.
  process.env['PATH'] += ':/usr/sbin:/sbin'
  process.env['NODE_COMPILE_CACHE'] ??= join(CACHE, 'compiled')
  // Bundle the programs once here, or each of the first test processes would do so.
  if (chosen.some((file) => startsPrograms(importsIn(file)))) await import('./support/programs.ts')
  const computing = groupsOf(chosen.filter((file) => COMPUTING.test(file)))
  const waiting = groupsOf(chosen.filter((file) => !COMPUTING.test(file)))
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
