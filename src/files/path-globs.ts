/** The globs of `include` and `exclude`, where `/` means what it does in a `.gitignore`. */
import { basename, matchesGlob } from 'node:path'

/**
 * Returns whether any glob matches a relative path. A trailing `/` matches only directories. A glob with any other `/`
 * matches the whole path; otherwise it matches the name at any depth.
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
