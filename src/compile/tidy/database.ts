/** Finds the compile commands that clang-tidy will use: after `--`, in compile_commands.json or in compile_flags.txt. */
import { basename, dirname, normalize } from 'node:path'
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { FactCache, FileIndex, FileNode } from '../inputs/file-index.ts'
import { generatedFile, type LayerEntry } from '../job/derivation.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import type { TidyCommand } from './command.ts'

export const DATABASE = 'compile_commands.json'
const FLAGS_FILE = 'compile_flags.txt'
const PARSED_MAX = 4
/** A word of a `command`. Only a space separates words, and a backslash is plain text within single quotes. */
const WORD = /(?:\\.|"(?:\\.|[^"\\])*"|'[^']*'|[^ "'\\])+/gs

/** LLVM ignores the whole file if any entry has another key. */
const Entry = z
  .strictObject({
    directory: z.string(),
    file: z.string(),
    command: z.string().optional(),
    arguments: z.array(z.string()).optional(),
    output: z.string().optional(),
  })
  .refine((one) => (one.arguments ?? one.command) !== undefined)
type Entry = z.infer<typeof Entry>

/** One parse of one source. A source has one for each of its entries. */
export interface Unit {
  /** Absolute. */
  readonly directory: string
  /** The source, absolute or relative to `directory`. */
  readonly file: string
  /** With `isFixed`, these name no compiler, and clang-tidy replaces their operands by `file`. */
  readonly words: readonly string[]
  readonly isFixed: boolean
}

export interface FoundUnits {
  readonly units: readonly Unit[]
  /** The file that the units are from. */
  readonly origin?: FileNode
  /** Takes the place of compile_commands.json in a job. It has only the entries of the sources. */
  readonly excerpt?: LayerEntry
  /** The further paths that clang-tidy opens or compares to find the units. */
  readonly paths: readonly string[]
}

/** Like LLVM, keeps `..`, which may follow a symbolic link. */
export const absoluteIn = (directory: string, path: string): string =>
  path.startsWith('/') ? path : `${directory}/${path.replace(/^\.\//, '')}`

/** Returns a directory and those that its text names before it, the nearest first. */
export const withParents = (path: string): string[] =>
  dirname(path) === path ? [path] : [path, ...withParents(dirname(path))]

export class CompilationDatabases {
  readonly #index: FileIndex
  /** The entries of each file by the base names of their sources; null if the file is malformed. */
  readonly #parsed = new BoundedMap<Digest, ReadonlyMap<string, Entry[]> | null>(PARSED_MAX)

  constructor(index: FileIndex) {
    this.#index = index
  }

  /** `cwd` is spelled as `$PWD`. Throws LocalOnly. */
  unitsOf(command: TidyCommand, cwd: string, facts: FactCache): FoundUnits {
    const { compileWords, buildPath } = command
    const sources = command.sources.map((path) => absoluteIn(cwd, path))
    const fixed = (directory: string, words: readonly string[]): Unit[] =>
      sources.map((file) => ({ directory, file, words, isFixed: true }))
    if (compileWords !== undefined) return { units: fixed(cwd, compileWords), paths: sources }
    const start = buildPath === undefined ? dirname(sources[0] ?? '') : absoluteIn(cwd, buildPath)
    for (const directory of withParents(start)) {
      const [json, flags] = [DATABASE, FLAGS_FILE].map((name) => this.#at(`${directory}/${name}`))
      if (json && flags)
        throw new LocalOnly(because('ambiguousDatabase', directory, DATABASE, FLAGS_FILE))
      if (flags !== undefined) {
        const lines = this.#index.readSource(flags).bytes.toString().split('\n')
        const words = lines.map((line) => line.trim()).filter(Boolean)
        return { units: fixed(directory, words), paths: [...sources, `${directory}/${FLAGS_FILE}`] }
      }
      if (json === undefined) continue
      const entries = sources.flatMap((source) => this.#entriesOf(source, json, facts))
      const place = `${this.#at(directory)?.path}/${DATABASE}`
      return {
        units: entries.map((one) => ({ ...one, words: wordsOf(one), isFixed: false })),
        origin: json,
        excerpt: generatedFile(place, JSON.stringify([...new Set(entries)])),
        paths: [...sources, directory, ...entries.map(indexedPathOf)],
      }
    }
    throw new LocalOnly(because('noDatabase', DATABASE))
  }

  #at(path: string): FileNode | undefined {
    return this.#index.walk(this.#index.root, path)?.node
  }

  #entriesOf(source: string, json: FileNode, facts: FactCache): Entry[] {
    const wanted = this.#at(source)
    if (wanted?.kind !== 'file') throw new LocalOnly(because('missingSource'))
    const entries = (this.#parse(json, facts).get(basename(source)) ?? []).filter((entry) => {
      const node = this.#at(indexedPathOf(entry))
      return node?.inode === wanted.inode && node.device === wanted.device
    })
    // clang-tidy then borrows the options of a similar file, for which it needs all entries.
    if (entries.length === 0) throw new LocalOnly(because('noDatabaseEntry', DATABASE))
    if (new Set(entries.map(indexedPathOf)).size > 1)
      throw new LocalOnly(because('ambiguousSource', DATABASE))
    if (entries.some(({ directory }) => !directory.startsWith('/')))
      throw new LocalOnly(because('relativeDatabaseDirectory', DATABASE))
    return entries
  }

  #parse(json: FileNode, facts: FactCache): ReadonlyMap<string, Entry[]> {
    let parsed = this.#parsed.get(this.#index.digestOf(json, facts))
    if (parsed === undefined) {
      const { bytes, digest } = this.#index.readSource(json)
      this.#parsed.setNewest(digest, (parsed = entriesIn(bytes)))
    }
    if (parsed === null) throw new LocalOnly(because('unusualDatabase', json.path))
    return parsed
  }
}

function entriesIn(bytes: Buffer): Map<string, Entry[]> | null {
  try {
    const text = new TextDecoder('utf-8', { fatal: true }).decode(bytes)
    return Map.groupBy(z.array(Entry).parse(JSON.parse(text)), ({ file }) => basename(file))
  } catch {
    // clang-tidy reports the error itself, or reads the file as YAML.
    return null
  }
}

const indexedPathOf = ({ directory, file }: Entry): string =>
  file.startsWith('/') ? file : normalize(`${directory}/${file}`)

function wordsOf({ command = '', arguments: words = [command] }: Entry): readonly string[] {
  const [text] = words
  if (text === undefined || words.length > 1) return words
  if (/[^ ]/.test(text.replaceAll(WORD, ''))) throw new LocalOnly(because('openQuote'))
  return Array.from(text.match(WORD) ?? [], (word) =>
    word.replaceAll(
      /\\(.)|"((?:\\.|[^"\\])*)"|'([^']*)'/gs,
      (_all, escaped?: string, double?: string, single?: string) =>
        escaped ?? single ?? (double ?? '').replaceAll(/\\(.)/gs, '$1'),
    ),
  )
}
