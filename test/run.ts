/**
 * Runs tests: all of them, those below the paths that are given, or with `--quick` those of what changed since `main`.
 *
 * A process takes half a second before its first test, and code that has run for a while runs faster, so that files
 * share processes. The long ones have their own and begin first.
 */
import { spawnSync } from 'node:child_process'
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { run } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { pathToFileURL } from 'node:url'
import { quoted } from '../src/base/quote.ts'
import { eventsOf } from './support/events-of-runs.ts'
import { installCommand } from './support/needs.ts'
import { V8_FLAGS } from './support/v8-flags.ts'

const ROOT = join(import.meta.dirname, '..')
const CACHE = join(ROOT, 'node_modules/.cache')
const batches = mkdtempSync(join(tmpdir(), 'mesh-tests-'))
process.on('exit', () => rmSync(batches, { recursive: true, force: true }))

/** Of files in one process: a folder with more is shared out among several. */
const TOGETHER_MAX = 40
/**
 * The order in which files start, by the beginnings of their paths, and how many of them share a process. What is not
 * here comes last, with up to TOGETHER_MAX files of a folder in a process.
 */
const ORDER: readonly (readonly [start: string, together: number])[] = [
  // They wait for leases and time limits, or build and install the most.
  ['test/e2e/storage', 1],
  ['test/e2e/roots/failover', 1],
  ['test/e2e/vm/vm', 1],
  ['test/e2e/partition', 1],
  ['test/e2e/tree-network', 1],
  ['test/e2e/install', 1],
  ['test/e2e/packages', 1],
  ['test/e2e/provision', 1],
  ['test/e2e/tutorial', 1],
  ['test/e2e/cross', 1],
  ['test/e2e/images', 1],
  ['test/e2e/registry', 1],
  ['test/e2e/bucket/', 1],
  ['test/e2e/malice', 1],
  ['test/e2e/init', 1],
  ['test/e2e/shutdown', 1],
  ['test/e2e/survive-worker', 1],
  ['test/e2e/tree', 1],
  ['test/compat/', 1],
  ['test/web/dashboard', 1],
  ['test/web/big-mesh', 1],
  ['test/sim/', 3],
  ['test/e2e/', 6],
  ['test/node/', TOGETHER_MAX],
  ['test/build/sealed', 1],
  ['test/build/job-control', 1],
  ['test/build/', 6],
  ['test/examples/', 2],
  ['test/cli/commands', 1],
  ['test/cli/jobserver', 1],
  // They change the environment of their process.
  ['test/store/outward', 1],
  ['test/cli/moment', 1],
]
/** Modules by which a test file starts programs of mesh or builds. */
const STARTS_PROGRAMS = new Set([
  'test/support/programs.ts',
  'test/cli/mesh-process.ts',
  'test/e2e/meshes.ts',
  'test/build/builds.ts',
])
/** Their tests compute all the time, where those of the others mostly wait for daemons, builds and their limits. */
const COMPUTING = /^test\/(?:base|files|fuzz|gossip|nix|scheduler|sim|store|views|wire)\//
/** Of the processes with tests. */
const EXEC_ARGV = [
  ...V8_FLAGS,
  '--import',
  pathToFileURL(join(ROOT, 'test/support/untracked-promises.ts')).href,
]
/** What `--quick` leaves out besides files that start programs. */
const SLOW = ['test/sim/', 'test/build/', 'test/examples/', 'test/fuzz/']

function git(...args: readonly string[]): string[] {
  const { status, stdout } = spawnSync('git', args, { cwd: ROOT, encoding: 'utf8' })
  return status === 0 ? stdout.split('\n').filter(Boolean) : []
}

/** Test files that import the file, or are it; else those of the folder of `test` that mirrors its folder. */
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

/** Modules of this checkout that a file imports itself. */
function importsIn(file: string): string[] {
  const text = readFileSync(join(ROOT, file), 'utf8')
  return [...text.matchAll(/\bfrom '(\.[^']+)'/g)].map((match) =>
    join(dirname(file), match[1] ?? ''),
  )
}

const startsPrograms = (imports: readonly string[]): boolean =>
  imports.some((path) => STARTS_PROGRAMS.has(path))

/** Tests of what changed since `main`, but those that start daemons. */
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

/** A module that holds all tests of some files, so that the test runner gives them one process. */
function together(name: string, files: readonly string[]): string {
  const path = join(batches, `${name}.mjs`)
  const imports = files.map((file) => `import ${JSON.stringify(pathToFileURL(join(ROOT, file)))}\n`)
  writeFileSync(path, imports.join(''))
  return path
}

/** Shares the files out among as few processes as `most` files in each allow. */
function shared(name: string, files: readonly string[], most: number): string[] {
  if (most === 1) return files.map((file) => join(ROOT, file))
  const count = Math.ceil(files.length / most)
  return Array.from({ length: count }, (_, at) =>
    together(
      `${name}-${at + 1}`,
      files.filter((_file, index) => index % count === at),
    ),
  )
}

/** What the test runner gives a process each, in the order in which they start. */
function unitsOf(files: readonly string[]): string[] {
  const left = new Set(files)
  const ordered = ORDER.flatMap(([start, most]) => {
    const own = [...left].filter((file) => file.startsWith(start))
    for (const file of own) left.delete(file)
    return shared(start.split('/')[1] ?? '', own, most)
  })
  const folders = Object.groupBy(left, (file) => file.split('/').slice(1, -1)[0] ?? 'top')
  const others = Object.entries(folders).flatMap(([name, own = []]) =>
    shared(name, own, TOGETHER_MAX),
  )
  return [...ordered, ...others]
}

/** Why tests were skipped, once for each. */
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
  console.log(`  ${process.geteuid?.() === 0 ? command : `sudo sh -c ${quoted(command)}`}`)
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
  // Debian has nginx, nft and others there, and leaves both out of the PATH of users.
  process.env['PATH'] += ':/usr/sbin:/sbin'
  process.env['NODE_COMPILE_CACHE'] ??= join(CACHE, 'compiled')
  // Each of the first files would bundle the programs otherwise.
  if (chosen.some((file) => startsPrograms(importsIn(file)))) await import('./support/programs.ts')
  const { computing = [], waiting = [] } = Object.groupBy(chosen, (file) =>
    COMPUTING.test(file) ? 'computing' : 'waiting',
  )
  // One process computes all the time beside the others, which leave their processors to it now and then.
  const runs = [
    run({
      files: unitsOf(waiting),
      concurrency: availableParallelism() + 2,
      execArgv: EXEC_ARGV,
    }),
    run({ files: unitsOf(computing), concurrency: 1, execArgv: EXEC_ARGV }),
  ]
  // The test runner would swallow an error that nobody handles, and with it all later failures.
  await pipeline(eventsOf(runs), noteSkipped, new spec(), process.stdout, { end: false }).catch(
    (error: unknown) => {
      console.error('the results of the tests cannot be told:', error)
      process.exitCode = 1
    },
  )
  sayWhatIsLacking()
}
