/** Comes between ctest and its tests, by two lines in CTestTestfile.cmake that act only under `mesh with --tests`. */
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import * as z from 'zod'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { replaceFile } from '../../local/replace-file.ts'
import { runCompiler } from '../../local/run-compiler.ts'
import {
  LOCAL_BY_PROPERTY,
  optionValueOf,
  UnsupportedHarness,
  type Harness,
  type HarnessTest,
  type Launch,
  type Verdict,
} from './harness.ts'

const TEST_FILE = 'CTestTestfile.cmake'
const HOOK_ENV = 'MESH_CTEST_HOOK'
const hookOf = (part: string): string =>
  `if(DEFINED ENV{${HOOK_ENV}}) # set by mesh with --tests\n  include("$ENV{${HOOK_ENV}}.${part}")\nendif()\n`
/** The first version with `cmake_language(EVAL)`. */
const MINOR_VERSION_MIN = 18
const GRACE_MS = 60_000
const NO_TIMEOUT_SECONDS = 10_000_000
/** mesh-test.c prints this when a test has used up its own timeout. */
const TIMED_OUT = 'mesh: the test has exceeded its timeout'
const LOG_BYTES_MAX = 256 * 1024 * 1024
const OTHER_MODE =
  /^(?:-(?:[DMN]|SP?)$|--(?:dashboard|script.*|test-model|build-and-test|show-only.*|print-labels|help.*|version|list-presets)$)/
/** These would add to the list of tests, or suppress it. */
const NOISY = /^(?:-(?:VV?|Q)|--(?:(?:extra-)?verbose|quiet|debug|progress))$/
const ACTION = /^(?:-T|--test-action)$/

const Listing = z.object({
  tests: z.array(
    z.object({
      name: z.string(),
      command: z.array(z.string()).optional(),
      properties: z.array(z.object({ name: z.string(), value: z.unknown() })).default([]),
    }),
  ),
})

/** Throws UnsupportedHarness. */
export async function openCtest(context: Context, command: readonly string[]): Promise<Harness> {
  const { cwd, env } = context
  const other = command.find(
    (word, at) =>
      OTHER_MODE.test(word) || (ACTION.test(word) && !/^test$/i.test(command[at + 1] ?? '')),
  )
  if (other !== undefined) throw new UnsupportedHarness(`ctest has the option ${other}`)
  const ask = async (option: string): Promise<string> => {
    const plain = command.filter(
      (word, at) => !NOISY.test(word) && !ACTION.test(word) && !ACTION.test(command[at - 1] ?? ''),
    )
    const printed = await runCompiler({ cwd, env }, [...plain, option])
    if (printed?.code !== 0) throw new UnsupportedHarness('ctest does not list its tests')
    return printed.stdout.toString()
  }
  const hasPreset = optionValueOf(command, '--preset') !== undefined
  const presets = ['CMakePresets.json', 'CMakeUserPresets.json']
  if (hasPreset && presets.some((name) => /"timeout"/.test(readOrEmptySync(cwd, name))))
    throw new UnsupportedHarness('a preset may set a timeout; give it by --timeout instead')
  const ofPreset = hasPreset ? /^Test project (.+)$/m.exec(await ask('-N'))?.[1] : undefined
  const directory = resolve(cwd, ofPreset ?? optionValueOf(command, '--test-dir') ?? '.')
  const { buildDirectory, sourceDirectory } = projectOf(directory)
  const json = await ask('--show-only=json-v1')
  const listing = Listing.safeParse(JSON.parse(/^\{[^]*/m.exec(json)?.[0] ?? 'null')).data
  if (listing === undefined) throw new UnsupportedHarness('ctest does not list its tests')

  const configured = /^TimeOut: *([\d.]+)/m.exec(
    readOrEmptySync(directory, 'DartConfiguration.tcl'),
  )
  const usual = Number(optionValueOf(command, '--timeout') ?? configured?.[1] ?? 0)
  // Older versions do not list a timeout of 0, which turns the usual one off.
  const usualSeconds = usual > 0 && !hasZeroTimeout(directory) ? usual : 0
  const costs = new Map(
    readOrEmptySync(directory, 'Testing/Temporary/CTestCostData.txt')
      .matchAll(/^(.+) [1-9]\d* ([\d.e-]+)$/gm)
      .map(([, name, seconds]) => [name, 1000 * Number(seconds)]),
  )
  const byName = Map.groupBy(listing.tests, ({ name }) => name)
  const tests = listing.tests.map(({ name, command: words = [], properties }): HarnessTest => {
    const values = new Map(properties.map((one) => [one.name, one.value]))
    const has = (pattern: RegExp): boolean => values.keys().some((one) => pattern.test(one))
    const isUnwrappable =
      words.length === 0 || byName.get(name)?.length !== 1 || has(/^TIMEOUT_(?:AFTER|SIGNAL)/)
    const reasons = [
      isUnwrappable && 'ctest must start it itself',
      has(/^FIXTURES_/) && LOCAL_BY_PROPERTY.fixture,
      has(/^RUN_SERIAL$/) && LOCAL_BY_PROPERTY.alone,
      has(/^(?:PROCESSORS|RESOURCE_GROUPS)$/) && LOCAL_BY_PROPERTY.resources,
    ]
    const limitMs = 1000 * Number(values.get('TIMEOUT') ?? usualSeconds)
    const localReason = reasons.find((one) => one !== false)
    const isOrdered = has(/^(?:DEPENDS|RESOURCE_LOCK)$/)
    return { name, words, isOrdered, limitMs, ms: costs.get(name), localReason, isUnwrappable }
  })
  return {
    ...{ buildDirectory, sourceDirectory, tests, graceMs: GRACE_MS },
    launch(how) {
      const [program = '', ...rest] = command
      const hasJobs =
        rest.some((word) => /^(?:-j|--parallel)/.test(word)) || env['CTEST_PARALLEL_LEVEL']
      const words = hasJobs ? command : [program, '-j', String(how.jobs), ...rest]
      if (how.wrapped.size === 0) return { words, env: {} }
      installHook(context, directory, tests, how)
      return { words, env: { [HOOK_ENV]: how.stem } }
    },
    verdictsSince: (wallMs) => verdictsIn(join(directory, 'Testing/Temporary'), tests, wallMs),
  }
}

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

function hasZeroTimeout(directory: string): boolean {
  const text = readOrEmptySync(directory, TEST_FILE)
  return (
    /\bTIMEOUT "?0(?![.\d])/.test(text) ||
    text
      .matchAll(/^subdirs\("(.+)"\)$/gm)
      .some(([, name = '']) => hasZeroTimeout(resolve(directory, name)))
  )
}

const quoted = (text: string): string => `"${text.replaceAll(/[\\"$]/g, '\\$&')}"`

function installHook(
  context: Context,
  directory: string,
  tests: readonly HarnessTest[],
  { wrapper, wrapped, stem }: Launch,
): void {
  const chosen = tests.flatMap((test, id) => (wrapped.has(id) ? [{ ...test, id }] : []))
  // ctest's own search for the program has given its path.
  const starts = chosen.map(({ name, words: [program = ''], limitMs, id }) => {
    const code = [...wrapper, String(limitMs / 1000), String(id), program].map(quoted).join(' ')
    return `set(${quoted(`wrapped ${name}`)} ${quoted(code)})\n`
  })
  // A reference to each argument keeps empty ones, and those with a semicolon.
  const begin = `${starts.join('')}function(add_test)
  set(key "wrapped \${ARGV0}")
  set(code "\\"\\\${ARGV0}\\" \${\${key}}")
  set(at 1)
  if(DEFINED "\${key}")
    set(at 2)
  endif()
  while(at LESS ARGC)
    string(APPEND code " \\"\\\${ARGV\${at}}\\"")
    math(EXPR at "\${at} + 1")
  endwhile()
  cmake_language(EVAL CODE "_add_test(\${code})")
endfunction()
`
  const limited = chosen.filter(({ limitMs }) => limitMs > 0).map(({ name }) => quoted(name))
  const properties = `TIMEOUT ${NO_TIMEOUT_SECONDS} TIMEOUT_AFTER_MATCH "0.01;${TIMED_OUT}"`
  const end = `set_tests_properties(${limited.join('\n')} PROPERTIES ${properties})\nunset(ENV{${HOOK_ENV}})\n`
  const path = join(directory, TEST_FILE)
  try {
    writeFileSync(`${stem}.begin`, begin)
    writeFileSync(`${stem}.end`, end)
    const text = readFileSync(path)
    if (text.includes(hookOf('begin'))) return
    const parts = [Buffer.from(hookOf('begin')), text, Buffer.from(`\n${hookOf('end')}`)]
    replaceFile(context, path, Buffer.concat(parts))
  } catch (error) {
    throw new UnsupportedHarness(`${path} cannot be changed`, { cause: error })
  }
}

function verdictsIn(directory: string, tests: readonly HarnessTest[], wallMs: number): Verdict[] {
  const newest = (pattern: RegExp): string => {
    const [found] = readdirOrEmptySync(directory)
      .filter((name) => pattern.test(name))
      .map((name) => join(directory, name))
      .map((path) => ({ path, status: ifAccessible(() => statSync(path)) }))
      .filter(({ status }) => status && status.mtimeMs >= wallMs && status.size <= LOG_BYTES_MAX)
    return found ? readOrEmptySync(found.path) : ''
  }
  const ids = new Map(tests.map(({ name }, id) => [name, id]))
  const failed = new Set(
    newest(/^LastTestsFailed.*\.log$/)
      .replaceAll(/^\d+:/gm, '')
      .split('\n'),
  )
  const runs = newest(/^LastTest(?:_.*)?\.log$/).matchAll(
    /^\d+\/\d+ Test: (.*)$[^]*?^<end of output>\nTest time = +([\d.]+) sec$/gm,
  )
  return runs
    .flatMap(([, name = '', seconds]) => {
      const id = ids.get(name)
      return id === undefined
        ? []
        : [{ id, ms: 1000 * Number(seconds), hasFailed: failed.has(name) }]
    })
    .toArray()
}
