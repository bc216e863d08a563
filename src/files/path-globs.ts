/** The globs of `include` and `exclude`, where `/` means what it does in a `.gitignore`. */
import { basename, matchesGlob } from 'node:path'

/**
 * Whether a glob matches `relative`, a path under the root. A glob with `/` at its end is for directories alone. One with
 * `/` elsewhere is for the whole path, and any other for the name at any depth.
 */
export function matchesAny(
  globs: readonly string[],
  relative: string,
  isDirectory: () => boolean,
): boolean {
  return globs.some((glob) => {
    const bare = glob.replace(/\/+$/, '')
    const matches = bare.includes('/')
      ? matchesGlob(relative, bare.replace(/^(?:\.?\/)+/, ''))
      : matchesGlob(basename(relative), bare)
    return matches && (bare === glob || isDirectory())
  })
}
