/** Finds the settings in the files of cargo and ccache that a variable of `mesh with` would override. */
import { readlinkSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import * as z from 'zod'
import type { Context } from '../../client/invocation/context.ts'
import { parseTomlValue } from '../../formats/toml-value.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { liveStatOf, readUnlessExited } from '../../proc/process-stat.ts'
import { LAUNCHERS } from '../local/launcher-path.ts'
import { ANY_WORD, getopt, optionValuesOf } from './getopt.ts'

type Place = Pick<Context, 'cwd' | 'env'>

/** Matches the names of the caches and distributors that mesh replaces. They leave a compile's result unchanged. */
export const STAND_IN = /^(?:s?ccache|distcc|icecc)/
export const RUST_LAUNCHER = 'rustc-wrapper'
/** Bounds the files that include each other. */
const FILES_MAX = 256

const CargoConfig = z.object({
  build: z
    .object({ jobs: z.unknown().optional(), 'rustc-wrapper': z.string().optional() })
    .optional(),
  include: z
    .array(z.union([z.string(), z.object({ path: z.string() }).transform(({ path }) => path)]))
    .catch([]),
})

export interface CargoChoices {
  readonly hasJobs: boolean
  /** The wrapper of rustc, such as that of a coverage tool, unless it is a cache. */
  readonly wrapper: string | undefined
}

export const isRustLauncher = (path = ''): boolean =>
  path.endsWith(`/${LAUNCHERS}/${RUST_LAUNCHER}`)

const isOwnWrapper = (program: string): boolean =>
  program !== '' && !STAND_IN.test(basename(program))

/** Reads the configuration of a cargo that starts in `cwd`, and its `--config` if `words` is such a command. */
export function cargoChoicesOf(
  { cwd, env }: Place,
  [program = '', ...words]: readonly string[],
): CargoChoices {
  const parsed = getopt(basename(program) === 'cargo' ? words : [], [
    { names: ['config'], takesNext: ANY_WORD },
  ])
  const directories = []
  for (let at = cwd; at !== dirname(at); at = dirname(at)) directories.push(join(at, '.cargo'))
  directories.push('/.cargo', env['CARGO_HOME'] ?? join(env['HOME'] ?? '/', '.cargo'))
  // Each is a file or a line of TOML, and an earlier one wins. The list grows in the loop.
  const sources = [
    ...optionValuesOf(parsed, 'config').toReversed(),
    ...directories.flatMap((one) => [join(one, 'config'), join(one, 'config.toml')]),
  ]
  const tables = []
  for (const [at, source] of sources.entries()) {
    const path = resolve(cwd, source)
    const text = readOrEmptySync(path)
    const { build, include = [] } =
      parseCargoConfig(text || (source.includes('=') ? source : '')) ?? {}
    // A path in a file is relative to the directory that contains `.cargo`.
    if (build !== undefined)
      tables.push({
        jobs: build.jobs,
        wrapper: programIn(text ? join(path, '../..') : cwd, build['rustc-wrapper']),
      })
    if (sources.length < FILES_MAX)
      sources.splice(at + 1, 0, ...include.map((one) => resolve(dirname(path), one)).toReversed())
  }
  const wrapper = [
    ...[env['RUSTC_WRAPPER'], env['CARGO_BUILD_RUSTC_WRAPPER']].map((one) => programIn(cwd, one)),
    ...tables.map((table) => table.wrapper),
  ].find((one) => one !== undefined && !isRustLauncher(one))
  return {
    hasJobs: tables.some(({ jobs }) => jobs !== undefined),
    wrapper: isOwnWrapper(wrapper ?? '') ? wrapper : undefined,
  }
}

/** Returns the wrapper that the cargo above a process would have run instead of mesh's. No launcher sees a cargo that is started by its path. */
export function findReplacedWrapper({
  env,
  pid,
}: Pick<Context, 'env' | 'pid'>): string | undefined {
  if (env['CARGO'] === undefined || !isRustLauncher(env['RUSTC_WRAPPER'])) return undefined
  const parent = liveStatOf(liveStatOf(pid)?.parent ?? 0)
  if (parent?.name !== 'cargo') return undefined
  const cwd = readUnlessExited(() => readlinkSync(`/proc/${parent.pid}/cwd`))
  return (
    cwd &&
    cargoChoicesOf({ cwd, env }, readOrEmptySync(`/proc/${parent.pid}/cmdline`).split('\0')).wrapper
  )
}

const programIn = (directory: string, program: string | undefined): string | undefined =>
  program?.includes('/') === true ? resolve(directory, program) : program

function parseCargoConfig(text: string): z.infer<typeof CargoConfig> | undefined {
  try {
    return text === '' ? undefined : CargoConfig.parse(parseTomlValue(text.replace(/^\uFEFF/, '')))
  } catch {
    return undefined // cargo reports the error.
  }
}

/** Whether a configuration file of ccache has a `prefix_command` that is no distributor. */
export function hasCcachePrefix({ cwd, env }: Place): boolean {
  const { HOME = '/', XDG_CONFIG_HOME = join(HOME, '.config'), CCACHE_DIR, CCACHE_CONFIGPATH } = env
  const directories = CCACHE_DIR
    ? [CCACHE_DIR]
    : [join(HOME, '.ccache'), join(XDG_CONFIG_HOME, 'ccache')]
  const paths = CCACHE_CONFIGPATH
    ? [CCACHE_CONFIGPATH]
    : [...directories, '/etc'].map((one) => join(one, 'ccache.conf'))
  return paths.some((path) =>
    isOwnWrapper(
      /^[ \t]*prefix_command[ \t]*=[ \t]*(\S*)/m.exec(readOrEmptySync(resolve(cwd, path)))?.[1] ??
        '',
    ),
  )
}
