/** Comes between ctest and its tests. ctest-hook.ts has the means. */
import { join, resolve } from 'node:path'
import * as z from 'zod'
import type { Context } from '../../../client/invocation/context.ts'
import { findProgram } from '../../../io/fs/find-program.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'
import { ctestJobsOf, jobCountFor, withJobCount } from '../../build/job-count.ts'
import { runCompiler } from '../../local/run-compiler.ts'
import { splitAtDashes, withFilledOptions } from '../../tools/bare-jobs.ts'
import { findPreset } from '../../tools/presets.ts'
import { because } from '../../local/local-reason.ts'
import { installHook } from './ctest-hook.ts'
import { COSTS, LOGS, timeoutsAt, verdictsIn } from './ctest-logs.ts'
import { UnsupportedHarness, type Harness, type HarnessTest } from './harness.ts'

/** The first version with `cmake_language(EVAL)`. */
const MINOR_VERSION_MIN = 18
/** ctest's regular expressions have a limit on their size. */
const SELECTED_MAX = 50
const OTHER_MODE =
  /^(?:-(?:[DMN]|SP?)$|--(?:dashboard|script.*|test-model|build-and-test|show-only.*|print-labels|help.*|version|list-presets|presets-file.*)$)/
/** These would add to the list of tests, or suppress it. */
const NOISY = /^(?:-(?:VV?|Q)|--(?:(?:extra-)?verbose|quiet|debug|progress))$/
const ACTION = /^(?:-T|--test-action)$/
/** These have a value, and write a report. */
const REPORT = /^(?:-[OT]|--(?:output-(?:log|junit)|test-action))$/
/** These also apply when a user repeats a test. */
const KEPT = [['--test-dir'], ['--preset'], ['--timeout'], ['--build-config', '-C']] as const

const Listing = z.object({
  tests: z.array(
    z.object({
      name: z.string(),
      command: z.array(z.string()).optional(),
      properties: z.array(z.object({ name: z.string(), value: z.unknown() })).default([]),
    }),
  ),
})
const Names = z.array(z.string()).catch([])

/** `stem` begins the paths of this run's files. Throws UnsupportedHarness. */
export async function openCtest(
  context: Context,
  command: readonly string[],
  stem: string,
): Promise<Harness> {
  const { cwd, env } = context
  const [[program = '', ...options], rest] = splitAtDashes(
    withFilledOptions(command, jobCountFor(0)),
  )
  const other = options.find(
    (word, at) =>
      OTHER_MODE.test(word) || (ACTION.test(word) && !/^test$/i.test(options[at + 1] ?? '')),
  )
  if (other !== undefined) throw new UnsupportedHarness(`ctest has the option ${other}`)
  if (findPreset(context, 'test', options)?.hasOutputLog === true)
    throw new UnsupportedHarness('the preset names a log; give it by --output-log instead')
  const plain = options.filter(
    (word, at) => ![word.split('=')[0], options[at - 1]].some((one) => REPORT.test(one ?? '')),
  )
  const ask = async (option: string): Promise<string> => {
    const quiet = plain.filter((word) => !NOISY.test(word))
    const printed = await runCompiler({ cwd, env }, [program, ...quiet, option])
    if (printed?.code !== 0) throw new UnsupportedHarness('ctest does not list its tests')
    return printed.stdout.toString()
  }
  const hasPreset = optionValueOf(options, '--preset') !== undefined
  const ofPreset = hasPreset ? /^Test project (.+)$/m.exec(await ask('-N'))?.[1] : undefined
  const directory = resolve(cwd, ofPreset ?? optionValueOf(options, '--test-dir') ?? '.')
  const project = projectOf(directory)
  const logs = join(directory, LOGS)
  const tests = testsIn(await ask('--show-only=json-v1'), directory, options)
  const ownLog = optionValueOf(options, '-O', '--output-log')
  let outputLog: string | undefined
  return {
    ...project,
    tests,
    jobs: ctestJobsOf({ words: command, env }, cwd),
    launch(how) {
      const { words } = withJobCount({ words: command, env }, how.jobs ?? jobCountFor(0), {
        cwd,
        isGiven: how.jobs !== undefined,
      })
      if (how.wrapped.size === 0) return { words, env: {} }
      outputLog = resolve(cwd, ownLog ?? `${stem}.log`)
      return {
        words: ownLog === undefined ? words.toSpliced(1, 0, '-O', outputLog) : words,
        env: installHook(context, { directory, stem }, tests, how),
      }
    },
    commandFor(verdicts) {
      const kept = KEPT.flatMap((names) => {
        const value = optionValueOf(options, ...names)
        return value === undefined ? [] : [names[0], value]
      })
      if (verdicts.length > SELECTED_MAX) return [program, ...kept, '--rerun-failed', ...rest]
      const names = verdicts.map(({ id, name }) => name ?? tests[id]?.name ?? '')
      const pattern = names.map((name) => name.replaceAll(/[\\^$.*+?()[\]|]/g, '\\$&')).join('|')
      return [program, ...kept, '-R', `^(${pattern})$`, ...rest]
    },
    verdictsSince: (wallMs) =>
      verdictsIn(logs, tests, { wallMs, timeouts: outputLog ? timeoutsAt(outputLog) : new Set() }),
  }
}

/** Returns the value of the last of some options, in the form `--name value`, `--name=value` or `-xvalue`. */
function optionValueOf(words: readonly string[], ...names: string[]): string | undefined {
  const values = words.flatMap((word, at) =>
    names.flatMap((name) => {
      const joined = name.startsWith('--') ? `${name}=` : name
      if (word === name) return words[at + 1] ?? ''
      return word.startsWith(joined) ? word.slice(joined.length) : []
    }),
  )
  return values.at(-1)
}

function testsIn(json: string, directory: string, options: readonly string[]): HarnessTest[] {
  const listing = Listing.safeParse(JSON.parse(/^\{[^]*/m.exec(json)?.[0] ?? 'null')).data
  if (listing === undefined) throw new UnsupportedHarness('ctest does not list its tests')
  const configured = /^TimeOut: *([\d.]+)/m.exec(
    readOrEmptySync(directory, 'DartConfiguration.tcl'),
  )
  const usualSeconds = Number(optionValueOf(options, '--timeout') ?? configured?.[1]) || 0
  const costs = new Map(
    readOrEmptySync(directory, LOGS, COSTS)
      .matchAll(/^(.+) [1-9]\d* ([\d.e-]+)$/gm)
      .map(([, name, seconds]) => [name, 1000 * Number(seconds)]),
  )
  const idsByName = Map.groupBy(listing.tests.keys(), (id) => listing.tests[id]?.name)
  return listing.tests.map(({ name, command: words = [], properties }): HarnessTest => {
    const values = new Map(properties.map((one) => [one.name, one.value]))
    const has = (pattern: RegExp): boolean => values.keys().some((one) => pattern.test(one))
    const isUnwrappable =
      !canStart(words[0], directory) ||
      idsByName.get(name)?.length !== 1 ||
      has(/^TIMEOUT_(?:AFTER|SIGNAL)/)
    const reasons = [
      isUnwrappable && because('startedByCtest'),
      has(/^FIXTURES_/) && because('fixture'),
      has(/^RUN_SERIAL$/) && because('runsAlone'),
      has(/^(?:PROCESSORS|RESOURCE_GROUPS)$/) && because('needsResources'),
    ]
    return {
      name,
      words,
      isUnwrappable,
      ms: costs.get(name),
      limitMs: 1000 * Math.max(0, Number(values.get('TIMEOUT') ?? usualSeconds)),
      localReason: reasons.find((one) => one !== false),
      isOrdered: has(/^(?:DEPENDS|RESOURCE_LOCK)$/),
      dependsOn: Names.parse(values.get('DEPENDS')).flatMap((one) => idsByName.get(one) ?? []),
      locks: Names.parse(values.get('RESOURCE_LOCK')),
      priority: Number(values.get('COST') ?? 0),
    }
  })
}

/** Only ctest itself can give the verdict `Not Run`. */
const canStart = (program: string | undefined, cwd: string): boolean =>
  program !== undefined && ifAccessible(() => findProgram(program, { path: '', cwd })) !== undefined

/** ctest may run in a subdirectory of the build. */
function projectOf(directory: string): Pick<Harness, 'buildDirectory' | 'sourceDirectory'> {
  const cache = readOrEmptySync(directory, 'CMakeCache.txt')
  const parent = resolve(directory, '..')
  if (cache === '' && parent !== directory) return projectOf(parent)
  const valueOf = (name: string): string | undefined =>
    new RegExp(`^${name}:\\w+=(.+)$`, 'm').exec(cache)?.[1]
  const sourceDirectory = valueOf('CMAKE_HOME_DIRECTORY')
  if (sourceDirectory === undefined)
    throw new UnsupportedHarness('ctest does not run in a build directory of cmake')
  const [major, minor] = ['MAJOR', 'MINOR'].map((one) => valueOf(`CMAKE_CACHE_${one}_VERSION`))
  if (major === '3' && Number(minor) < MINOR_VERSION_MIN)
    throw new UnsupportedHarness(`cmake is older than 3.${MINOR_VERSION_MIN}`)
  return { buildDirectory: directory, sourceDirectory }
}
