/** Recognises clang-tidy and its parallel runner by their names. Pure. */
import { basename } from 'node:path'
import { LAUNCHER_MARKER } from '../local/launcher-path.ts'

/** Matches a path of clang-tidy as a word, or as the value of an option or variable. */
const TIDY_PATH = /(?:^|=)([^=;\s]*\/clang-tidy(?:-\d+(?:\.\d+)*)?)(?:$|[;\s])/

export const isClangTidy = (program: string): boolean =>
  /^clang-tidy(?:-\d+(?:\.\d+)*)?$/.test(basename(program))

export const isTidyRunner = (program: string): boolean =>
  /^run-clang-tidy(?:-\d+)?(?:\.py)?$/.test(basename(program))

/** Returns a path by which a command names clang-tidy, and so bypasses the launchers. */
export const findTidyPath = (words: readonly string[]): string | undefined =>
  words
    .map((word) => TIDY_PATH.exec(word)?.[1])
    .find((path) => path !== undefined && !path.includes(LAUNCHER_MARKER))

/** run-clang-tidy has a job for each local CPU by default, which is right if its checks bypass mesh. */
export const takesTidyJobs = (words: readonly string[]): boolean =>
  isTidyRunner(words[0] ?? '') && findTidyPath(words) === undefined
