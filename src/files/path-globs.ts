/** The globs of `include` and `exclude`, where `/` and `\` mean what they do in a `.gitignore`. */
import { basename } from 'node:path'
import { minimatch, type MinimatchOptions } from 'minimatch'

/** A leading `!` or `#` is part of the name. */
const PLAIN_START = { nonegate: true, nocomment: true }

type Matcher = (globs: readonly string[], relative: string, isDirectory: () => boolean) => boolean

/**
 * A trailing `/` matches only directories. A glob with any other `/` matches the whole path; otherwise it matches the
 * name at any depth.
 */
const matcherOf =
  (options: MinimatchOptions): Matcher =>
  (globs, relative, isDirectory) =>
    globs.some((glob) => {
      const bare = glob.replace(/\/+$/, '')
      const isMatch = bare.includes('/')
        ? minimatch(relative, bare.replace(/^(?:\.?\/)+/, ''), options)
        : minimatch(basename(relative), bare, options)
      return isMatch && (bare === glob || isDirectory())
    })

/** As in a shell, a wildcard does not match the dot of a hidden file, so that `*` uploads no `.env`. */
export const isIncluded = matcherOf(PLAIN_START)

/** As in git, wildcards match hidden files too. */
export const isExcluded = matcherOf({ ...PLAIN_START, dot: true })
