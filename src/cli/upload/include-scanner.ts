/**
 * Finds the files that C sources include by reading their `#include` lines, which is many times faster than the
 * preprocessor. `#if` conditions are ignored: an extra file does no harm.
 */
import { readFileSync, statSync, type Stats } from 'node:fs'
import { dirname, isAbsolute, join } from 'node:path'

const C_SOURCE = /\.(?:[chmCHSM]|cc|hh|mm|cu|inl?|[ch]pp|[ch]xx|[ch]\+\+)$/
/** A name is a file in quotation marks or angle brackets, or a macro that stands for one. */
const INCLUDE = /^[ \t]*#[ \t]*(include_next|include|import)[ \t]*(["<][^">\n]+[">]|\b\w+)/gm
/** A file that is only tested for decides the result too, and no compiler would say that it is missing. */
const HAS_INCLUDE = /\b__has_(include_next|include)[ \t]*\([ \t]*(["<][^">\n]+[">]|\w+)/g
const DEFINE = /^[ \t]*#[ \t]*define[ \t]+(\w+)[ \t]+(["<][^">\n]+[">])/gm
/** The value of an option is the rest of its word, or the next word. */
const DIRECTORY_OPTION = /^(?:-I|-iquote|-isystem|-idirafter)(.*)$/
const DEFINE_OPTION = /^-D(.*)$/
/** Further files are not looked for; the compiler then names what it misses. */
const INCLUDED_MAX = 10_000
const SOURCE_BYTES_MAX = 16 * 1024 * 1024

interface Include {
  readonly name: string
  /** `include_next` means a file of that name which is not the first. */
  readonly isNext: boolean
}

export const isCSource = (path: string): boolean => C_SOURCE.test(path)

/**
 * The status of a file, with links followed; undefined after any error. Most words of a command are no paths, and fail in
 * many ways: `s/a/b/` beside a file `s`.
 */
export function statOf(top: string, path: string): Stats | undefined {
  try {
    return statSync(join(top, path), { throwIfNoEntry: false })
  } catch {
    return undefined
  }
}

/** Paths are relative to one directory. Each file is read once, so a scanner is for one submission. */
export class IncludeScanner {
  readonly #top: string
  readonly #isFile = new Map<string, boolean>()
  readonly #includes = new Map<string, readonly Include[]>()

  constructor(top: string) {
    this.#top = top
  }

  isFile(path: string): boolean {
    return this.#isFile.get(path) ?? this.#lookAt(path)
  }

  /**
   * The sources and all that they include, for a compiler that runs with these words in `directory`. Files above the top
   * are named, as `../…`, and not read.
   */
  scan(sources: readonly string[], words: readonly string[], directory = '.'): string[] {
    const directories = valuesOf(words, DIRECTORY_OPTION)
      .filter((place) => !isAbsolute(place))
      .map((place) => join(directory, place))
    const defines = valuesOf(words, DEFINE_OPTION)
    const files = new Set(sources)
    // The set grows while it is gone through: headers include headers.
    for (const file of files) {
      if (files.size >= INCLUDED_MAX) break
      if (file.startsWith('../')) continue
      for (const { name, isNext } of this.#includes.get(file) ?? this.#read(file)) {
        const meant = /^["<]/.test(name)
          ? name
          : defines.findLast((text) => text.startsWith(`${name}=`))?.slice(name.length + 1)
        if (meant === undefined) continue
        const places = meant.startsWith('"') ? [dirname(file), ...directories] : directories
        for (const place of places) {
          const candidate = join(place, meant.slice(1, -1))
          if (!this.isFile(candidate)) continue
          files.add(candidate)
          if (!isNext) break
        }
      }
    }
    return [...files]
  }

  #lookAt(path: string): boolean {
    const isFile = statOf(this.#top, path)?.isFile() === true
    this.#isFile.set(path, isFile)
    return isFile
  }

  #read(file: string): readonly Include[] {
    const path = join(this.#top, file)
    const includes =
      statSync(path).size > SOURCE_BYTES_MAX ? [] : includesIn(readFileSync(path, 'latin1'))
    this.#includes.set(file, includes)
    return includes
  }
}

/** A macro stays in the list beside what the text itself defines it as: an option may define it otherwise. */
function includesIn(text: string): Include[] {
  return [...text.matchAll(INCLUDE), ...text.matchAll(HAS_INCLUDE)].flatMap(
    ([, directive, name = '']) => {
      const defines = /^\w/.test(name) ? [...text.matchAll(DEFINE)] : []
      const meant = defines.flatMap(([, macro, file = '']) => (macro === name ? [file] : []))
      return [name, ...meant].map((one) => ({ name: one, isNext: directive === 'include_next' }))
    },
  )
}

const valuesOf = (words: readonly string[], option: RegExp): string[] =>
  words.flatMap((word, at) => {
    const value = option.exec(word)?.[1]
    return value === undefined ? [] : [value === '' ? (words[at + 1] ?? '') : value]
  })
