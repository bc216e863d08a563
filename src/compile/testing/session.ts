/** The part of `mesh with --tests` around the harness: it decides which tests mesh starts, and remembers how they went. */
import { mkdirSync, realpathSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { basename, join } from 'node:path'
import * as z from 'zod'
import { messageOf } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import type { Context } from '../../client/invocation/context.ts'
import { findProgram } from '../../install/c-program.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { quietly, type BuildLog } from '../build/build-log.ts'
import { USUAL_REASONS } from '../build/stats.ts'
import { LocalCache } from '../job/local-cache.ts'
import type { CompileSettings } from '../local/settings.ts'
import { openCtest } from './harness/ctest.ts'
import { UnsupportedHarness, type Harness, type HarnessTest } from './harness/harness.ts'
import { openMeson } from './harness/meson.ts'
import { LIST_ENV, OBSERVER, readTestRuns, type TestList } from './list.ts'
import { isTooShortForMesh, SHORT_MS } from './short-tests.ts'

/** A test that had to stay here gets another try on the mesh after this time. */
const REASON_MS = 7 * 24 * 3600_000
/** The files of a run that was killed are removed after this time. */
const STALE_MS = 24 * 3600_000

/** A build directory remembers at least this many tests. */
const HISTORY_MIN = 20_000

const History = z.record(
  z.string(),
  z.object({ ms: z.number().optional(), reason: z.string().optional(), atWallMs: z.number() }),
)
type History = z.infer<typeof History>

export const isHarness = ([program = '', mode]: readonly string[]): boolean =>
  /^ctest3?$/.test(basename(program)) ||
  (/^meson(?:\.py)?$/.test(basename(program)) && mode === 'test')

export interface TestOptions {
  /** Matches the names of the tests that the user keeps here. */
  readonly localPattern: RegExp | undefined
  readonly settings: CompileSettings
  readonly log: BuildLog
  /** The launcher of `mesh cc`. */
  readonly prefix: string
  readonly jobs: number
}

export interface TestSession extends Disposable {
  readonly words: readonly string[]
  readonly env: Context['env']
  /** Adds the harness's verdicts to the statistics. */
  finish(): void
}

/** Returns a reason if the command must run unchanged. */
export async function openTestSession(
  context: Context,
  command: readonly string[],
  options: TestOptions,
): Promise<TestSession | string> {
  // Only the resident process can hand its caller over to a test, which then ends by its own signal.
  if (context.gone === undefined) return 'mesh has no resident process'
  try {
    const isMeson = basename(command[0] ?? '').startsWith('meson')
    const harness = isMeson ? openMeson(context, command) : await openCtest(context, command)
    return await begin(context, harness, options)
  } catch (error) {
    if (error instanceof UnsupportedHarness) return error.message
    return `the tests cannot be prepared: ${messageOf(error)}`
  }
}

async function begin(
  context: Context,
  harness: Harness,
  options: TestOptions,
): Promise<TestSession> {
  const { settings, localPattern, prefix, log } = options
  const wallMs = context.clock.wallMs()
  const cache = new LocalCache(context, settings)
  const buildDirectory = realpathSync(harness.buildDirectory)
  const key = sha256(`tests 1 ${buildDirectory}`)
  const history =
    History.safeParse(JSON.parse(cache.get('answer', key)?.toString() ?? '{}')).data ?? {}
  const localCpus = availableParallelism()
  const crowding = Math.ceil(options.jobs / localCpus)
  const timed = harness.tests.map((test): HarnessTest => {
    const last = history[historyKeyOf(test)]
    const ms = last?.ms ?? test.ms
    const reasons = [
      localPattern?.test(test.name) === true ? '--local-tests names it' : undefined,
      test.localReason,
      last && wallMs - last.atWallMs < REASON_MS ? last.reason : undefined,
      ms !== undefined && ms < SHORT_MS ? USUAL_REASONS.shortTest : undefined,
    ]
    return { ...test, ms, localReason: reasons.find((one) => one !== undefined) }
  })
  const isSmall = settings.idleCpusMax > 0 && isTooShortForMesh(timed)
  const tests = isSmall
    ? timed.map((test) => ({ ...test, localReason: test.localReason ?? USUAL_REASONS.shortTest }))
    : timed
  // A short test needs no turn at a CPU, unless the others could make it miss its timeout.
  const isBare = ({ isUnwrappable, ms = Infinity, limitMs }: HarnessTest): boolean =>
    isSmall ||
    isUnwrappable === true ||
    (ms < SHORT_MS && (limitMs === 0 || limitMs > 2 * crowding * SHORT_MS))
  const wrapped = new Set(tests.keys().filter((id) => tests[id] && !isBare(tests[id])))

  const directory = join(settings.directory, 'tests')
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  removeFiles(directory, (path) => wallMs - statSync(path).mtimeMs > STALE_MS)
  const stem = join(directory, randomId(context.random, 'list'))
  const sourceDirectory = realpathSync(harness.sourceDirectory)
  const list: TestList = { buildDirectory, sourceDirectory, graceMs: harness.graceMs, tests }
  if (wrapped.size > 0) writeFileSync(stem, JSON.stringify(list))
  const observer = wrapped.size > 0 ? await findProgram(OBSERVER, settings.directory) : ''
  const jobs = wrapped.size > 0 ? options.jobs : localCpus
  const wrapper = [prefix, observer, 'limit']
  const { words, env } = harness.launch({ wrapper, wrapped, jobs, localCpus, stem })
  const startWallMs = context.clock.wallMs()
  return {
    words,
    env: { ...env, [LIST_ENV]: stem },
    finish() {
      const runs = Map.groupBy(readTestRuns(stem), ({ id }) => id)
      const next: History = { ...history }
      // A test that was repeated counts by its last run.
      const verdicts = new Map(
        harness.verdictsSince(startWallMs).map((one) => [`${one.id} ${one.name}`, one]),
      )
      for (const verdict of verdicts.values()) {
        const { id } = verdict
        const [test, own = []] = [tests[id], runs.get(id)]
        if (test === undefined) continue
        const { localReason } = test
        const file = verdict.name ?? test.name
        const { outcome, node } = own.findLast((one) => one.outcome) ?? {}
        if (!log.hasBegun) log.begin(`${basename(sourceDirectory)}: ${basename(words[0] ?? '')}`)
        if (outcome === undefined)
          log.add({
            file,
            kind: 'test',
            outcome: 'local',
            local: localReason,
            atWallMs: startWallMs,
          })
        if (verdict.hasFailed) log.add({ failedTest: file, of: outcome ?? 'local', node })
        // The harness's time includes waits: for a worker, or beside other tests.
        const isStillShort = !wrapped.has(id) && verdict.ms < Math.ceil(jobs / localCpus) * SHORT_MS
        const ms =
          own.findLast((one) => one.ms !== undefined)?.ms ??
          Math.min(verdict.ms, (isStillShort && test.ms) || Infinity)
        const reason = own.findLast((one) => one.lastingReason)?.lastingReason
        const last = history[historyKeyOf(test)]
        next[historyKeyOf(test)] = {
          ...(reason === undefined && last ? last : { reason, atWallMs: wallMs }),
          // A test that fails early says nothing about its length.
          ms: verdict.hasFailed ? Math.max(ms ?? 0, test.ms ?? SHORT_MS) : ms,
        }
      }
      const kept = Object.entries(next).slice(-Math.max(HISTORY_MIN, 2 * tests.length))
      cache.set('answer', key, Buffer.from(JSON.stringify(Object.fromEntries(kept))))
    },
    [Symbol.dispose]: () => removeFiles(directory, (path) => path.startsWith(stem)),
  }
}

const historyKeyOf = ({ name, words }: HarnessTest): string =>
  `t${sha256(JSON.stringify([name, words])).slice(0, 16)}`

function removeFiles(directory: string, isChosen: (path: string) => boolean): void {
  for (const path of readdirOrEmptySync(directory).map((name) => join(directory, name)))
    quietly(() => void (isChosen(path) && rmSync(path)))
}
