/** Comes between `meson test` and its tests, by its option `--wrapper`. */
import { copyFileSync, statSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import * as z from 'zod'
import { shellQuote } from '../../../base/quote.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'
import { quietly } from '../../build/build-log.ts'
import { TestsByCommand } from '../list.ts'
import {
  LOCAL_BY_PROPERTY,
  optionValueOf,
  UnsupportedHarness,
  type Harness,
  type HarnessTest,
  type Verdict,
} from './harness.ts'

const OTHER_MODE = /^(?:-[ih]$|--(?:wrap|setup|gdb|bench|interactive|list|help))/
const LOG_ENDINGS = ['.txt', '.json', '.junit.xml']
/** A test may use twice its timeout on the mesh, and then its own on this machine. */
const TIMEOUTS_PER_TEST = 3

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
  const other = command.find((word) => OTHER_MODE.test(word))
  if (other !== undefined) throw new UnsupportedHarness(`meson test has the option ${other}`)
  const buildDirectory = resolve(cwd, optionValueOf(command, '-C') ?? '.')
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
  // meson does not list its setups, and mesh's options would replace those of the default one.
  const setup = files.find((path) => {
    const text = readOrEmptySync(path)
    return /\bis_default\b/.test(text) && /\b(?:exe_wrapper|timeout_multiplier|gdb) *:/.test(text)
  })
  if (setup !== undefined)
    throw new UnsupportedHarness(`${setup} may have a default setup with a wrapper or a timeout`)
  const factor = Math.max(0, Number(optionValueOf(command, '-t', '--timeout-multiplier') ?? 1) || 0)
  const listed = read(Tests, 'intro-tests.json').map(
    ({ name, suite: [suite], cmd, timeout, is_parallel }): HarnessTest => ({
      name: suite?.includes(':') === true ? `${suite} / ${name}` : name,
      words: cmd,
      limitMs: 1000 * factor * Math.max(0, timeout ?? 0),
      localReason: is_parallel ? undefined : LOCAL_BY_PROPERTY.alone,
    }),
  )
  const logStem = join(
    buildDirectory,
    'meson-logs',
    optionValueOf(command, '--logbase') ?? 'testlog',
  )
  const byCommand = new TestsByCommand(listed)
  let used: readonly string[] = []
  const verdicts = (): Verdict[] => verdictsIn(readOrEmptySync(`${logStem}.json`), byCommand, used)
  const times = new Map(verdicts().map(({ id, ms }) => [id, ms]))
  return {
    buildDirectory,
    sourceDirectory: read(Info, 'meson-info.json').directories.source,
    graceMs: 0,
    tests: listed.map((test, id) => ({ ...test, ms: times.get(id) })),
    launch({ wrapper, wrapped, jobs, localCpus }) {
      const given = optionValueOf(command, '-j', '--num-processes') ?? env['MESON_TESTTHREADS']
      const count = Number(given ?? env['MESON_NUM_PROCESSES']) || jobs
      const told = { MESON_TESTTHREADS: String(count) }
      if (wrapped.size === 0) return { words: command, env: told }
      used = [...wrapper, '0', 'any']
      // A test may also wait for all others to have their turn at a local CPU.
      const multiplier = factor * (TIMEOUTS_PER_TEST + Math.ceil(count / localCpus))
      const options = [
        `--wrapper=${used.map(shellQuote).join(' ')}`,
        `--timeout-multiplier=${multiplier}`,
      ]
      const end = command.includes('--') ? command.indexOf('--') : command.length
      return { words: command.toSpliced(end, 0, ...options), env: told }
    },
    verdictsSince(wallMs) {
      const isNew = (path: string): boolean =>
        (ifAccessible(() => statSync(path))?.mtimeMs ?? 0) >= wallMs
      // meson puts the name of a wrapper into those of its logs.
      for (const ending of used.length === 0 ? [] : LOG_ENDINGS) {
        const path = `${logStem}-${basename(used[0] ?? '')}${ending}`
        if (isNew(path)) quietly(() => copyFileSync(path, logStem + ending))
      }
      return isNew(`${logStem}.json`) ? verdicts() : []
    },
  }
}

function verdictsIn(log: string, tests: TestsByCommand, wrapper: readonly string[]): Verdict[] {
  const verdicts: Verdict[] = []
  for (const line of log.split('\n'))
    quietly(() => {
      const { name, command, duration, result } = LogLine.parse(JSON.parse(line))
      const id = tests.find(command.slice(wrapper.length))
      const hasFailed = !/^(?:OK|SKIP|EXPECTEDFAIL|IGNORED)$/.test(result)
      if (id === undefined) return
      verdicts.push({
        id,
        name: tests.alike(id).length > 1 ? name : undefined,
        ms: 1000 * duration,
        hasFailed,
      })
    })
  return verdicts
}
