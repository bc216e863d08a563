/** The files that the kernel and the dynamic loader open to start some programs. */
import { realpathSync } from 'node:fs'
import { dirname } from 'node:path'
import { readElf } from '../../formats/elf.ts'
import { LibraryResolver } from '../../formats/libraries.ts'
import { findOnPath, interpreterOf } from '../../io/fs/find-program.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'

/** Programs that a job's script needs in addition to the compiler. */
const SCRIPT_PROGRAMS = ['cat', 'cp', 'env', 'sort', 'wc']
export const SCRIPT_PATH = '/usr/bin:/bin'

export interface RuntimeDependencies {
  readonly paths: readonly string[]
  /** The paths at which a new library would take the place of one of these. */
  readonly rivals: readonly string[]
  /** Sets `LD_LIBRARY_PATH` for libraries outside the loader's default directories, as workers do not get ld.so.cache. */
  readonly env: Readonly<Record<string, string>>
}

/** Returns the programs with their interpreters and shared libraries. Throws LocalOnly. */
export function findRuntimeDependencies(
  programs: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
): RuntimeDependencies {
  const libraries = new LibraryResolver()
  const preferred = (env['LD_LIBRARY_PATH'] ?? '').split(':').filter((one) => one.startsWith('/'))
  const directories = new Set<string>()
  // Work list that grows during the iteration: each file, with the rpaths that it inherits.
  const files = new Map(programs.map((path): [string, readonly string[]] => [path, []]))
  for (const [path, rpaths] of files) {
    const elf = readElf(path)
    const interpreter = elf === undefined ? interpreterOf(path) : elf.interpreter
    if (interpreter !== undefined && !files.has(interpreter)) files.set(interpreter, [])
    if (elf === undefined) continue
    // LD_LIBRARY_PATH comes after DT_RPATH and before DT_RUNPATH.
    const searched =
      elf.runpath.length > 0
        ? { elf: { ...elf, runpath: [...preferred, ...elf.runpath] }, rpaths }
        : { elf, rpaths: [...rpaths, ...preferred] }
    for (const needed of libraries.neededBy({ ...searched, path })) {
      if (needed.path === undefined)
        throw new LocalOnly(because('missingLibrary', needed.name, path))
      const directory = dirname(needed.path)
      if (preferred.includes(directory) || !libraries.isDefault(directory, elf))
        directories.add(directory)
      if (!files.has(needed.path)) files.set(needed.path, originOf(needed.rpaths, path))
    }
  }
  const path = [...new Set([...preferred.filter((one) => directories.has(one)), ...directories])]
  return {
    paths: [...files.keys()],
    rivals: [...libraries.passedOver],
    env: path.length === 0 ? {} : { LD_LIBRARY_PATH: path.join(':') },
  }
}

/** In an inherited run path, `$ORIGIN` means the directory of the file that has the run path. */
const originOf = (rpaths: readonly string[], path: string): string[] =>
  rpaths.map((one) => one.replaceAll(/\$(?:ORIGIN|\{ORIGIN\})/g, dirname(realpathSync(path))))

/** Like `findRuntimeDependencies`, and adds what the script of a job and its tracer need. */
export function findJobPrograms(
  programs: readonly string[],
  plugins: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
): RuntimeDependencies {
  const tools = SCRIPT_PROGRAMS.map((name) => findOnPath(name, SCRIPT_PATH) ?? `/bin/${name}`)
  const found = findRuntimeDependencies([...programs, '/bin/sh', ...tools, ...plugins], env)
  const forTracer = found.paths.flatMap((one) =>
    one.endsWith('/libc.so.6') ? [`${dirname(one)}/libdl.so.2`] : [],
  )
  return { ...found, paths: [...found.paths, ...forTracer] }
}

/** Whether a program, or the interpreter of a script, loads a preloaded library. */
export function loads(program: string, library: string): boolean {
  const elf = readElf(program)
  return (
    elf === undefined || (elf.interpreter !== undefined && elf.system === readElf(library)?.system)
  )
}
