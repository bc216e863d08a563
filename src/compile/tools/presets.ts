/** Reads the presets of cmake and ctest, as far as mesh needs them. */
import { basename, dirname, join, resolve } from 'node:path'
import * as z from 'zod'
import type { Context } from '../../client/invocation/context.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'

type Place = Pick<Context, 'cwd' | 'env'>

/** Bounds the files that include each other, and the presets that inherit from each other. */
const CHAIN_MAX = 256

const Jobs = z.union([z.number(), z.string()])
const Preset = z
  .object({
    name: z.string(),
    inherits: z.union([z.string().transform((name) => [name]), z.array(z.string())]),
    configurePreset: z.string(),
    generator: z.string(),
    binaryDir: z.string(),
    environment: z.record(z.string(), z.string().nullable()),
    jobs: Jobs,
    execution: z.object({ jobs: Jobs.optional() }),
    output: z.object({ outputLogFile: z.string().optional() }),
  })
  .partial()
type Preset = z.infer<typeof Preset>

const PresetFile = z
  .object({
    include: z.array(z.string()),
    configurePresets: z.array(Preset),
    buildPresets: z.array(Preset),
    testPresets: z.array(Preset),
  })
  .partial()
type PresetFile = z.infer<typeof PresetFile>

/** A preset with all that it inherits, also from its configure preset. */
export interface ChosenPreset {
  /** Undefined if it has a macro that mesh does not know. */
  readonly buildDirectory: string | undefined
  /** Whether the preset has a job count, as a field or in its tool's variable. */
  readonly hasJobs: boolean
  readonly hasOutputLog: boolean
}

const JOBS_VARIABLES = { build: 'CMAKE_BUILD_PARALLEL_LEVEL', test: 'CTEST_PARALLEL_LEVEL' }

/** Returns the preset that the `--preset` of a command names. `cwd` is the source directory. */
export function findPreset(
  place: Place,
  kind: 'configure' | 'build' | 'test',
  words: readonly string[],
): ChosenPreset | undefined {
  const at = words.findLastIndex((word) => /^--preset(?:=|$)/.test(word))
  if (at < 0) return undefined
  const files = presetFilesOf(place)
  const chainOf = (of: typeof kind, name: string | undefined): Preset[] =>
    inheritanceOf(
      files.flatMap((file) => file[`${of}Presets`] ?? []),
      name,
    )
  const own = chainOf(kind, words[at]?.split(/=(.*)/s)[1] ?? words[at + 1])
  if (own.length === 0) return undefined
  const configure =
    kind === 'configure' ? own : chainOf('configure', fieldOf(own, 'configurePreset'))
  const variables: Preset['environment'] = Object.fromEntries(
    configure.toReversed().flatMap(({ environment = {} }) => Object.entries(environment)),
  )
  const directory = expand(fieldOf(configure, 'binaryDir') ?? '.', place, {
    '${presetName}': configure[0]?.name,
    '${generator}': fieldOf(configure, 'generator'),
    ...Object.fromEntries(Object.entries(variables).map(([name, text]) => [`$env{${name}}`, text])),
  })
  return {
    buildDirectory: directory.includes('$') ? undefined : resolve(place.cwd, directory),
    hasJobs:
      kind !== 'configure' &&
      [...own, ...configure].some(
        ({ jobs, execution, environment }) =>
          (jobs ?? execution?.jobs ?? environment?.[JOBS_VARIABLES[kind]] ?? null) !== null,
      ),
    hasOutputLog: own.some(({ output }) => output?.outputLogFile !== undefined),
  }
}

const fieldOf = <Key extends keyof Preset>(chain: readonly Preset[], key: Key): Preset[Key] =>
  chain.find((preset) => preset[key] !== undefined)?.[key]

/** Returns a preset and its ancestors, of which an earlier one wins. */
function inheritanceOf(all: readonly Preset[], name: string | undefined): Preset[] {
  const chain = []
  for (const names = [name]; names.length > 0 && chain.length < CHAIN_MAX;) {
    const next = names.shift()
    const preset = all.find((one) => one.name === next)
    if (preset !== undefined) chain.push(preset)
    names.unshift(...(preset?.inherits ?? []))
  }
  return chain
}

/** Leaves an unknown macro as it is. */
function expand(
  text: string,
  { cwd, env }: Place,
  more: Readonly<Record<string, string | null | undefined>>,
): string {
  const macros: typeof more = {
    '${sourceDir}': cwd,
    '${sourceParentDir}': dirname(cwd),
    '${sourceDirName}': basename(cwd),
    '${hostSystemName}': 'Linux',
    ...more,
  }
  return text.replaceAll(
    /\$(p?env)?\{(\w+)\}/g,
    (macro, ofEnv: string | undefined, name: string) =>
      macros[macro] ?? (ofEnv === undefined ? macro : (env[name] ?? '')),
  )
}

function presetFilesOf(place: Place): PresetFile[] {
  // The list grows in the loop.
  const paths = ['CMakePresets.json', 'CMakeUserPresets.json'].map((name) => join(place.cwd, name))
  const files = []
  for (const path of paths) {
    const file = parsePresets(readOrEmptySync(path))
    files.push(file)
    for (const one of paths.length < CHAIN_MAX ? (file.include ?? []) : [])
      paths.push(resolve(dirname(path), expand(one, place, { '${fileDir}': '.' })))
  }
  return files
}

function parsePresets(text: string): PresetFile {
  try {
    return PresetFile.parse(JSON.parse(text.replace(/^\uFEFF/, '')))
  } catch {
    return {} // The file is missing, or cmake reports the error.
  }
}
