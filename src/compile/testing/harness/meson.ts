/** Comes between `meson test` and its tests, by its option `--wrapper`. */
import { copyFileSync, statSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import * as z from 'zod'
import { shellQuote } from '../../../base/quote.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'
import { quietly } from '../../build/build-log.ts'
import { splitAtDashes } from '../../tools/bare-jobs.ts'
import { ANY_WORD, getopt, NO_WORD, optionValuesOf } from '../../tools/getopt.ts'
import { TestsByCommand } from '../list.ts'
import { because } from '../../local/local-reason.ts'
import { UnsupportedHarness, type Harness, type HarnessTest, type Verdict } from './harness.ts'

/** meson accepts abbreviations. With one of these options, the command runs unchanged. */
const OTHER_MODES = [
  ...[['i', 'interactive'] as const, ['h', 'help'] as const],
  ...['wrapper', 'setup', 'gdb', 'benchmark', 'list'].map((name) => [name] as const),
]
const OPTIONS = [
  ...OTHER_MODES.map((names) => ({ names, takesNext: NO_WORD })),
  ...[
    ...[['C'] as const, ['t', 'timeout-multiplier'] as const, ['j', 'num-processes'] as const],
    ...['logbase', 'test-args', 'suite', 'no-suite', 'exclude'].map((name) => [name] as const),
  ].map((names) => ({ names, takesNext: ANY_WORD })),
]
const LOG_ENDINGS = ['.txt', '.json', '.junit.xml']

const Info = z.object({ directories: z.object({ source: z.string() }) })
const Tests = z.array(
  z.object({
    name: z.string(),
    suite: z.array(z.string()),
    cmd: z.array(z.string()),
    timeout: z.number().nullable(),
    is_parallel: z.boolean(),
  }),
)
const LogLine = z.object({
  name: z.string(),
  command: z.array(z.string()),
  duration: z.number(),
  result: z.string(),
})

/** Throws UnsupportedHarness. */
export function openMeson({ cwd, env }: Context, command: readonly string[]): Harness {
  const parsed = getopt(command.slice(2), OPTIONS)
  const other = OTHER_MODES.find(([name]) => optionValuesOf(parsed, name).length > 0)
  if (other !== undefined)
    throw new UnsupportedHarness(`meson test has the option --${other.at(-1)}`)
  const valueOf = (name: string): string | undefined => optionValuesOf(parsed, name).at(-1)
  const buildDirectory = resolve(cwd, valueOf('C') ?? '.')
  const read = <T>(schema: z.ZodType<T>, name: string): T => {
    try {
      return schema.parse(JSON.parse(readOrEmptySync(buildDirectory, 'meson-info', name)))
    } catch (error) {
      throw new UnsupportedHarness(`${buildDirectory} is no build directory of meson`, {
        cause: error,
      })
    }
  }
  const files = read(z.array(z.string()), 'intro-buildsystem_files.json')
  // meson does not list its setups, and refuses a second wrapper beside that of the default one.
  const setup = files.find((path) => {
    const text = readOrEmptySync(path)
    return /\bis_default\b/.test(text) && /\b(?:exe_wrapper|gdb) *:/.test(text)
  })
  if (setup !== undefined)
    throw new UnsupportedHarness(`${setup} may have a default setup with a wrapper`)
  const factor = Math.max(0, Number(valueOf('t') ?? 1) || 0)
  const introspected = read(Tests, 'intro-tests.json')
  let stage = 0
  const listed = introspected.map(
    ({ name, suite: [suite], cmd, timeout, is_parallel }): HarnessTest => ({
      name: suite?.includes(':') === true ? `${suite} / ${name}` : name,
      words: cmd,
      limitMs: 1000 * factor * Math.max(0, timeout ?? 0),
      localReason: is_parallel ? undefined : because('runsAlone'),
      stage: is_parallel ? stage : (stage += 2) - 1,
    }),
  )
  const logStem = join(buildDirectory, 'meson-logs', valueOf('logbase') ?? 'testlog')
  const byCommand = new TestsByCommand(listed)
  let used: readonly string[] = []
  const verdictsAt = (path: string): Verdict[] => verdictsIn(readOrEmptySync(path), byCommand)
  const times = new Map(verdictsAt(`${logStem}.json`).map(({ id, ms }) => [id, ms]))
  return {
    buildDirectory,
    sourceDirectory: read(Info, 'meson-info.json').directories.source,
    tests: listed.map((test, id) => ({ ...test, ms: times.get(id) })),
    jobs:
      (valueOf('j') ?? (env['MESON_TESTTHREADS'] || env['MESON_NUM_PROCESSES'])) ? 'own' : 'open',
    launch({ wrapper, wrapped, jobs }) {
      if (wrapped.size === 0) return { words: command, env: {} }
      used = [wrapper, 'any']
      const [options, rest] = splitAtDashes(command)
      return {
        words: [...options, `--wrapper=${used.map(shellQuote).join(' ')}`, ...rest],
        env: jobs === undefined ? {} : { MESON_TESTTHREADS: String(jobs) },
      }
    },
    commandFor(verdicts) {
      const kept = ['C', 't', 'test-args'].flatMap((name) =>
        optionValuesOf(parsed, name).map((one) =>
          name[1] ? `--${name}=${one}` : `-${name}${one}`,
        ),
      )
      // Tests with one command cannot be told apart.
      const alike = verdicts.flatMap(({ id }) => byCommand.alike(id))
      const names = introspected.filter((_, id) => alike.some((one) => one === listed[id]))
      return [...command.slice(0, 2), ...kept, ...new Set(names.map(({ name }) => name))]
    },
    verdictsSince(wallMs) {
      const isNew = (path: string): boolean =>
        (ifAccessible(() => statSync(path))?.mtimeMs ?? 0) >= wallMs
      // meson puts the name of a wrapper into those of its logs.
      for (const ending of used.length === 0 ? [] : LOG_ENDINGS) {
        const path = `${logStem}-${basename(used[0] ?? '')}${ending}`
        if (isNew(path)) quietly(() => copyFileSync(path, logStem + ending))
      }
      return isNew(`${logStem}.json`) ? verdictsAt(`${logStem}.json`) : []
    },
  }
}

function verdictsIn(log: string, tests: TestsByCommand): Verdict[] {
  const verdicts: Verdict[] = []
  for (const line of log.split('\n'))
    quietly(() => {
      const { name, command, duration, result } = LogLine.parse(JSON.parse(line))
      const id = tests.find(command) ?? -1
      verdicts.push({
        id,
        name: id < 0 || tests.alike(id).length > 1 ? name : undefined,
        ms: 1000 * duration,
        hasFailed: !/^(?:OK|SKIP|EXPECTEDFAIL|IGNORED)$/.test(result),
        hasTimedOut: result === 'TIMEOUT',
      })
    })
  return verdicts
}
