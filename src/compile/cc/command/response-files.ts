/** Expands `@FILE` on the command line of a compiler, as gcc and clang do. */
import { readFileSync, statSync } from 'node:fs'
import { resolve } from 'node:path'

const FILES_MAX = 16
const FILE_BYTES_MAX = 1024 * 1024
/** A word of a response file: quotation marks group, and a backslash escapes any character. */
const WORD = /(?:\\.|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[^\s"'\\])+/gs

export interface ExpandedArguments {
  readonly words: readonly string[]
  /** Paths of the response files, as written on the command line. */
  readonly files: readonly string[]
}

/** Returns undefined if a response file is not a small regular file, or if there are too many. */
export function expandResponseFiles(
  words: readonly string[],
  cwd: string,
): ExpandedArguments | undefined {
  const expanded = [...words]
  const files: string[] = []
  for (let at = 1; at < expanded.length; at += 1) {
    const word = expanded[at] ?? ''
    if (!word.startsWith('@')) continue
    const text =
      files.push(word.slice(1)) > FILES_MAX
        ? undefined
        : readSmallTextFile(resolve(cwd, word.slice(1)))
    if (text === undefined) return undefined
    expanded.splice(at, 1, ...(text.match(WORD) ?? []).map(unquoted))
    at -= 1
  }
  return { words: expanded, files }
}

/** Reads a small regular file. Returns undefined for any other path. */
export function readSmallTextFile(path: string): string | undefined {
  try {
    const stat = statSync(path)
    return stat.isFile() && stat.size <= FILE_BYTES_MAX ? readFileSync(path, 'utf8') : undefined
  } catch {
    // Ignore the error: the compiler will report the unreadable file itself.
    return undefined
  }
}

const unquoted = (word: string): string =>
  word.replaceAll(
    /\\(.)|"((?:\\.|[^"\\])*)"|'((?:\\.|[^'\\])*)'/gs,
    (_all, escaped?: string, double?: string, single?: string) =>
      escaped ?? (double ?? single ?? '').replaceAll(/\\(.)/gs, '$1'),
  )
