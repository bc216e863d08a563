/**
 * Locates the sandbox helper binary: packages ship it for some architectures; otherwise it is compiled when a node
 * first starts.
 */
import { execFile } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { copyFile, mkdir, mkdtemp, rename } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import { removeTree } from '../../files/threads/remove-job.ts'
import { sha256 } from '../../wire/digest.ts'
import { findTool, SEARCH_PATH } from '../host/tool-path.ts'

const COMPILE_MS = 60_000
const COMPILERS = ['cc', 'gcc', 'clang'] as const
const NAME = 'mesh-sandbox'
/** Beside the source a package has the compiled programs. */
const SOURCE_DIRECTORY = import.meta.dirname
export const HELPER_SOURCE = join(SOURCE_DIRECTORY, 'mesh-sandbox.c')
/** The helper, and what is included in it. */
const SOURCES = [
  HELPER_SOURCE,
  ...[
    'new-root.c',
    'mesh-filter.c',
    'spare-namespaces.c',
    'sweeper.c',
    'build-log.c',
    'spawner.c',
    'file-watcher.c',
  ].map((name) => join(SOURCE_DIRECTORY, name)),
]

/** The program of this machine: from the package, or from `directory`, where it is compiled if need be. */
export async function helperProgram(directory: string): Promise<string> {
  const name = folderOf(process.arch)
  const programs = [SOURCE_DIRECTORY, directory].map((place) => join(place, name, NAME))
  return programs.find((program) => existsSync(program)) ?? (await compileHelper(directory))
}

/** Has the digest of the sources, so that a change of them makes another program. */
function folderOf(arch: string): string {
  const sources = SOURCES.map((path) => readFileSync(path))
  return `${sha256(Buffer.concat(sources))}-${arch}`
}

/** Compiles the helper below `directory`, for this machine or with a compiler for `arch`, and returns its path. */
export async function compileHelper(
  directory: string,
  {
    arch = process.arch,
    compilers = COMPILERS,
  }: {
    readonly arch?: string
    readonly compilers?: readonly string[]
  } = {},
): Promise<string> {
  const compiler = compilers.map((name) => findTool(name)).find((path) => path !== undefined)
  if (compiler === undefined)
    throw new Error(`no C compiler (${compilers.join(', ')}) in ${SEARCH_PATH}`)
  const home = join(directory, folderOf(arch))
  const program = join(home, NAME)
  // Two at once compile in two directories; the last rename wins, with the same program.
  const temporary = await mkdtemp(join(directory, 'compile-'))
  try {
    for (const path of SOURCES) await copyFile(path, join(temporary, basename(path)))
    const compile = (...options: readonly string[]): Promise<unknown> =>
      promisify(execFile)(compiler, ['-O2', ...options, '-o', NAME, basename(HELPER_SOURCE)], {
        cwd: temporary,
        env: { PATH: SEARCH_PATH, LC_ALL: 'C' },
        timeout: COMPILE_MS,
      })
    // Without a dynamic linker each build starts a fifth faster; not every system has a static C library.
    await compile('-static').catch(() => compile())
    await mkdir(home, { recursive: true })
    await rename(join(temporary, NAME), program)
  } finally {
    await removeTree(temporary)
  }
  return program
}
