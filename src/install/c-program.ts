/** Programs in C: packages ship them for some architectures; otherwise they are compiled at their first use. */
import { execFile } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { chmod, mkdir, mkdtemp, rename, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { findTool, SEARCH_PATH } from '../io/fs/tool-path.ts'
import { sha256 } from '../wire/core/digest.ts'
import { hardeningFlags, PRELOAD_FLAGS, STATIC_FLAGS, STRICT_FLAGS } from './c-flags.ts'

const COMPILE_MS = 60_000
const OWN_COMPILERS = ['cc', 'gcc', 'clang'] as const
/** By the architecture that they compile for. */
export const CROSS_COMPILERS: Readonly<Record<string, string>> = {
  x64: 'x86_64-linux-gnu-gcc',
  arm64: 'aarch64-linux-gnu-gcc',
}
/** A package has the compiled programs here. */
const SHIPPED = join(import.meta.dirname, '../build/sandbox')
const SOURCES = join(import.meta.dirname, '../build')

export interface CProgram {
  readonly name: string
  /** Relative to `src/build`. The first one includes the others. */
  readonly sources: readonly [string, ...string[]]
  /** The program runs where there is no C library. */
  readonly mustBeStatic?: boolean
  /** A library for LD_PRELOAD, which loads with any version of the C library. */
  readonly isPreloaded?: boolean
}

/** The program for `arch`: from the package, or from `directory`, where it is compiled if need be. */
export async function findProgram(
  program: CProgram,
  directory: string,
  arch: string = process.arch,
): Promise<string> {
  const folder = folderOf(program, arch)
  const paths = [SHIPPED, directory].map((place) => join(place, folder, program.name))
  return paths.find((path) => existsSync(path)) ?? (await compileProgram(program, directory, arch))
}

/** Has the digest of the sources and flags, so that a change of them makes another program. */
function folderOf({ sources }: CProgram, arch: string): string {
  const texts = sources.map((path) => readFileSync(join(SOURCES, path)))
  return `${sha256(Buffer.concat([...texts, Buffer.from(hardeningFlags(arch).join())]))}-${arch}`
}

const compilersFor = (arch: string): readonly string[] =>
  arch === process.arch ? OWN_COMPILERS : [CROSS_COMPILERS[arch] ?? arch]

export const findCompiler = (arch: string): string | undefined =>
  compilersFor(arch)
    .map((one) => findTool(one))
    .find((path) => path !== undefined)

/** The flags to try on a user's machine, the best first: it may lack a static C library, or have an old compiler. */
function flagChoices({ mustBeStatic, isPreloaded }: CProgram, arch: string): string[][] {
  const links =
    isPreloaded === true
      ? [PRELOAD_FLAGS]
      : [STATIC_FLAGS, ['-static'], ...(mustBeStatic === true ? [] : [[]])]
  return [hardeningFlags(arch), ['-O2']].flatMap((flags) => links.map((link) => flags.concat(link)))
}

/** Compiles the program below `directory`, and returns its path. `isStrict` allows neither warnings nor weaker flags. */
export async function compileProgram(
  program: CProgram,
  directory: string,
  arch: string = process.arch,
  { isStrict = false } = {},
): Promise<string> {
  const { name, sources, mustBeStatic = false } = program
  const compiler = findCompiler(arch)
  if (compiler === undefined)
    throw new Error(`no C compiler (${compilersFor(arch).join(', ')}) in ${SEARCH_PATH}`)
  const path = join(directory, folderOf(program, arch), name)
  // Two at once compile in two directories; the last rename wins, with the same program.
  const temporary = await mkdtemp(join(directory, 'compile-'))
  try {
    const compile = (flags: readonly string[]): Promise<unknown> =>
      promisify(execFile)(
        compiler,
        [...flags, ...(mustBeStatic ? ['-s'] : []), '-o', name, join(SOURCES, sources[0])],
        {
          cwd: temporary,
          env: { PATH: SEARCH_PATH, LC_ALL: 'C' },
          timeout: COMPILE_MS,
        },
      )
    const [best = [], ...weaker] = flagChoices(program, arch)
    if (isStrict) await compile([...best, ...STRICT_FLAGS])
    else await weaker.reduce((tried, flags) => tried.catch(() => compile(flags)), compile(best))
    // Builds run some of these programs as another user, whatever the umask is.
    await chmod(join(temporary, name), 0o755)
    await mkdir(dirname(path), { recursive: true })
    await rename(join(temporary, name), path)
  } finally {
    await rm(temporary, { recursive: true, force: true })
  }
  return path
}
