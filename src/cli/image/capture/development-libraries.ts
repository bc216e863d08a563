/**
 * Finds the libraries that can be linked with `-lNAME`, to accompany the system headers captured with a compiler. They
 * are matched by file name, which works on all distributions.
 */
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'

/** Larger libraries are skipped, such as libLLVM (over 100 MiB), which graphics drivers install. */
const LIBRARY_BYTES_MAX = 64 * 1024 * 1024
/** Subdirectories with metadata about the compiler and linker flags of libraries. */
const DESCRIPTIONS = ['pkgconfig', 'cmake']

interface DevelopmentLibraries {
  readonly files: readonly string[]
  /** Directories to capture recursively. */
  readonly trees: readonly string[]
  readonly tooLarge: readonly string[]
}

/** Lists the libraries directly in `directory`. A static library is left out where there is a shared one of its name. */
export function developmentLibraries(directory: string): DevelopmentLibraries {
  const names = new Set(readdirOrEmptySync(directory))
  const files: string[] = []
  const tooLarge: string[] = []
  for (const name of names) {
    const [, library, kind] = /^(lib.+)\.(so|a)$/.exec(name) ?? []
    if (library === undefined || (kind === 'a' && names.has(`${library}.so`))) continue
    const path = join(directory, name)
    const stat = statSync(path, { throwIfNoEntry: false })
    if (stat?.isFile() !== true) continue
    if (stat.size > LIBRARY_BYTES_MAX) tooLarge.push(path)
    else files.push(path)
  }
  const trees = DESCRIPTIONS.filter((name) => names.has(name)).map((name) => join(directory, name))
  return { files, trees, tooLarge }
}
