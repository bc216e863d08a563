/** The globs of `include` and `exclude`, where `/` means what it does in a `.gitignore`. */
import { basename, matchesGlob } from 'node:path'

/** Stands for a dot, at which Node's wildcards stop. It is a punctuation mark too. */
const PLAIN_DOT = '\u2E3C'
/** Matches a character after a backslash, a range of braces such as `{1..9}`, and any other dot. */
const SPECIAL = /\\([^/])|\{-?\w+\.\.-?\w+(?:\.\.-?\d+)?\}|\./g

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

/** As in git, wildcards match hidden files too, and a backslash escapes the next character. */
export const isExcluded = matcherOf(
  (path, glob) =>
    matchesGlob(path, glob) ||
    matchesGlob(
      path.replaceAll('.', PLAIN_DOT),
      glob.replaceAll(SPECIAL, (text, escaped: string | undefined) => {
        if ((escaped ?? text) === '.') return PLAIN_DOT
        if (escaped === undefined) return text
        return '*?['.includes(escaped) ? `[${escaped}]` : escaped
      }),
    ),
)
