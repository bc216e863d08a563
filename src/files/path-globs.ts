/** The globs of `include` and `exclude`, where `/` means what it does in a `.gitignore`. */
import { basename, matchesGlob } from 'node:path'
import { minimatch } from 'minimatch'

/** A leading `!` or `#` is part of the name, and `/./` is `/`. */
const LIKE_GIT = { dot: true, nonegate: true, nocomment: true, optimizationLevel: 2 }

type Matcher = (globs: readonly string[], relative: string, isDirectory: () => boolean) => boolean

/**
 * A trailing `/` matches only directories. A glob with any other `/` matches the whole path; otherwise it matches the
 * name at any depth.
 */
const matcherOf =
  (matches: (path: string, glob: string) => boolean): Matcher =>
  (globs, relative, isDirectory) =>
    globs.some((glob) => {
      const bare = glob.replace(/\/+$/, '')
      const isMatch = bare.includes('/')
        ? matches(relative, bare.replace(/^(?:\.?\/)+/, ''))
        : matches(basename(relative), bare)
      return isMatch && (bare === glob || isDirectory())
    })

/** As in a shell, a wildcard does not match the dot of a hidden file, so that `*` uploads no `.env`. */
export const isIncluded = matcherOf(matchesGlob)

/**
 * As in git, wildcards match hidden files too, and a backslash escapes the next character. A glob also excludes all that
 * it would include, where a backslash separates names.
 */
export const isExcluded = matcherOf(
  (path, glob) => minimatch(path, glob, LIKE_GIT) || matchesGlob(path, glob),
)
