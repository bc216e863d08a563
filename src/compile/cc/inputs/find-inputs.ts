/**
 * Predicts what a compile can read, without running the preprocessor. job/verify.ts checks the prediction.
 *
 * Each header name is looked up in every directory of the search path, not only up to the first match. So the order of the
 * directories, `#include_next` and the compiler's rules for duplicates need no model here: the other machine gets all
 * candidates, and its compiler chooses among them as the local one would.
 */
import { dirname } from 'node:path'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { HeaderOptions } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { Directives, type HeaderName } from './directives.ts'
import type { FactCache, FileIndex, FileNode, ResolvedPath } from '../../inputs/file-index.ts'
import { expandHeaderNames, findHasIncludeTargets } from './macro-names.ts'
import { Candidates, HeaderLookups, type Escape, type SearchPath } from './header-lookups.ts'
import { splitPath, type SplitPath } from '../../inputs/split-path.ts'
import { directivesOf, macroIndexOf, pathOfHeader } from './parsed-sources.ts'

/** Maximum number of included files. A compile with more runs locally. */
const FILES_MAX = 20_000
/** Maximum number of entries below a directory whose headers are all taken. */
const LISTED_MAX = 1_000
const HEADER = /^[\w./+-]+\.(?:h|hh|[hi]pp|hxx)$/

/** The compiler's implicit search directories, includes and macros. */
export interface CompilerDefaults {
  readonly isClang: boolean
  readonly searchDirectories: readonly string[]
  readonly forced: readonly string[]
  readonly defines: readonly string[]
}

/** File names that the preprocessor or an earlier job found for `#include MACRO` and for assembler includes. */
interface Reported {
  readonly headers: readonly HeaderName[]
  readonly assemblerInputs: readonly string[]
}

export interface Inputs {
  /** Files, links and directories that must exist for the compile. Only files have their contents sent. */
  readonly nodes: ReadonlySet<FileNode>
  /** The headers and directories among `nodes` that only an include leads to. */
  readonly optional: readonly FileNode[]
  /** The files among `nodes` that the command does not name. */
  readonly guessed: readonly FileNode[]
  readonly cwd: FileNode
  readonly searchDirectories: ReadonlySet<FileNode>
  readonly systemDirectories: readonly FileNode[]
  readonly escapes: readonly Escape[]
  /** A source names a file by an absolute path. */
  readonly hasAbsoluteName: boolean
  /** The absolute paths of `#line` that lead to no file. */
  readonly absoluteOrigins: readonly string[]
  /** Whether some included file names can be determined only by running the preprocessor. */
  readonly isUnsure: boolean
  /** The arguments of the includes that the scan could not expand. */
  readonly unexpanded: readonly string[]
  /** Whether a source has a construct that the traces of jobs cannot resolve either. */
  readonly needsPreprocessor: boolean
  /** The directories of the files that compute the name of a header. */
  readonly includers: readonly FileNode[]
  /** The argument of a `__has_include` could not be worked out. */
  readonly hasComputedTest: boolean
  readonly mentionsClock: boolean
  readonly dependsOnTimes: boolean
  /** Whether any header may be include-once, because of `#import` or a macro that expands to `#pragma once`. */
  readonly marksOthersOnce: boolean
}

export interface InputSearchOptions {
  readonly command: HeaderOptions
  readonly sources: readonly string[]
  readonly builtIns: CompilerDefaults
  /** The working directory as the compiler would name it. */
  readonly cwd: string
  /** Further files that are read if they exist, but not included. */
  readonly data: readonly string[]
  readonly outputDirectories: readonly string[]
  /** The precompiled header that the compile writes. gcc empties it before looking for one to use. */
  readonly replaced?: string | undefined
  readonly reported: Reported | undefined
  readonly facts?: FactCache
}

/** Returns the files that a compile may read. Throws LocalOnly. */
export function findInputs(index: FileIndex, search: InputSearchOptions): Inputs {
  return new Finder(index, search).inputs()
}

class Finder {
  readonly #index: FileIndex
  readonly #search: InputSearchOptions
  readonly #nodes = new Set<FileNode>()
  readonly #escapes: Escape[] = []
  readonly #absoluteOrigins: string[] = []
  readonly #cwd: FileNode
  readonly #directories = new Set<FileNode>()
  readonly #lookups: HeaderLookups
  readonly #unexpanded = new Set<string>()
  /** Included files in the order of their discovery. A file that is reached through links may be here once for each directory. */
  readonly #sources: { readonly directory: FileNode; readonly directives: Directives }[] = []
  readonly #seen = new Map<FileNode, FileNode[]>()
  readonly #listed = new Set<string>()
  /** The number of sources whose mentions have been followed. */
  #mentionedCount = 0
  #searchPath: SearchPath | undefined
  #includers: FileNode[] = []
  #hasComputedTest = false
  #hasAbsoluteName = false

  constructor(index: FileIndex, search: InputSearchOptions) {
    this.#index = index
    this.#search = search
    this.#lookups = new HeaderLookups(index, search.builtIns.isClang)
    const cwd = this.#take(index.root, search.cwd)?.node
    if (cwd?.kind !== 'dir') throw new LocalOnly(because('workingDirectoryGone'))
    this.#cwd = cwd
  }

  inputs(): Inputs {
    const { command, sources, builtIns, data, outputDirectories, replaced } = this.#search
    const system = [...command.systemDirectories, ...builtIns.searchDirectories]
    const systemDirectories = system.flatMap((path) => this.#addDirectory(path) ?? [])
    for (const path of system) this.#addLastDirectory(path)
    for (const path of command.includeDirectories) this.#addDirectory(path)
    for (const path of outputDirectories)
      if (this.#index.walk(this.#cwd, path)?.node.kind === 'dir') this.#take(this.#cwd, path)
    for (const path of data) this.#take(this.#cwd, path)
    for (const source of sources)
      if (this.#include(this.#lookups.in(this.#cwd), splitPath(source)).headers.length === 0)
        throw new LocalOnly(because('missingSource'))
    const definitions = [...builtIns.defines, ...command.defines].map(
      (define) => `#define ${define.includes('=') ? define.replace('=', ' ') : `${define} 1`}\n`,
    )
    const directives = new Directives(Buffer.from(definitions.join('')).toString('latin1'))
    this.#sources.push({ directory: this.#cwd, directives })
    for (const path of [...builtIns.forced, ...command.forced]) {
      this.#include(this.#lookups.in(this.#cwd), splitPath(path))
      this.#includeFromSearchPath(splitPath(path))
    }
    const namedCount = this.#nodes.size
    // Iterate to a fixed point: macros in later files may resolve computed includes in earlier files.
    for (let done = 0; done < this.#sources.length;) {
      for (; done < this.#sources.length; done += 1) this.#followLiterals(done)
      this.#followMacros()
    }
    const old = replaced === undefined ? undefined : this.#index.walk(this.#cwd, replaced)?.node
    if (old !== undefined && !this.#seen.has(old)) this.#nodes.delete(old)
    const all = this.#sources.map((source) => source.directives)
    const found = [...this.#nodes].slice(namedCount)
    const needsPreprocessor = all.some((one) => one.needsPreprocessor)
    return {
      nodes: this.#nodes,
      optional: found.filter((node) => node.kind === 'dir' || this.#seen.has(node)),
      guessed: found.filter(({ kind }) => kind === 'file'),
      cwd: this.#cwd,
      searchDirectories: this.#directories,
      systemDirectories,
      escapes: this.#escapes,
      hasAbsoluteName: this.#hasAbsoluteName,
      absoluteOrigins: this.#absoluteOrigins,
      isUnsure: this.#unexpanded.size > 0 || needsPreprocessor,
      unexpanded: [...this.#unexpanded],
      needsPreprocessor,
      includers: this.#includers,
      hasComputedTest: this.#hasComputedTest,
      dependsOnTimes: all.some(({ dependsOnTimes }) => dependsOnTimes),
      marksOthersOnce: all.some(({ marksOthersOnce }) => marksOthersOnce),
      mentionsClock: all.some(({ mentionsClock }) => mentionsClock),
    }
  }

  #addDirectory(path: string): FileNode | undefined {
    const node = this.#take(this.#cwd, path)?.node
    if (node === undefined && this.#index.failure === 'ENOENT') return undefined
    if (node?.kind !== 'dir') throw new LocalOnly(because('notDirectory', path))
    this.#directories.add(node)
    return node
  }

  /** A trace reports the first missing directory of a path, so a job must have the same ones of it as this machine. */
  #addLastDirectory(path: string): void {
    if (!path.startsWith('/') || path.includes('..')) return
    let last = path
    while (last !== '/' && this.#index.walk(this.#cwd, last)?.node.kind !== 'dir')
      last = dirname(last)
    if (last !== path && last !== '/') this.#take(this.#cwd, last)
  }

  #followLiterals(at: number): void {
    const source = this.#sources[at]
    if (source === undefined) return
    this.#followIncludes(source.directives, source.directory)
    for (const name of source.directives.assemblerInputs) this.#followForAssembler(name)
    for (const path of source.directives.origins.map(pathOfHeader))
      if (this.#take(this.#cwd, path) !== undefined) this.#hasAbsoluteName ||= path.isAbsolute
      else if (path.isAbsolute) this.#absoluteOrigins.push(path.text)
  }

  /** All compiles with one search path share the set of candidates that a file's includes lead to. */
  #followIncludes(directives: Directives, directory: FileNode): void {
    const { included } = this.#wholePath()
    const known = included.get(directives)
    if (known?.directory === directory && known.all.every((found) => this.#takeIfCurrent(found)))
      return
    const all = directives.includes.flatMap((name) => this.#follow(name, [directory]))
    // An absolute name is looked up from the working directory, and keeps the compile from moving.
    if (!directives.includes.some((name) => name[1] === '/'))
      included.set(directives, { directory, all })
  }

  #takeIfCurrent(found: Candidates): boolean {
    if (!this.#lookups.holds(found)) return false
    if (this.#lookups.take(found)) this.#add(found)
    return true
  }

  #followMacros(): void {
    const sources = [...this.#sources]
    const macros = macroIndexOf(this.#index)
    const files = sources.map(({ directives }) => directives)
    const everywhere = (): FileNode[] => [...new Set(sources.map(({ directory }) => directory))]
    const computing = sources.filter(
      ({ directives }) =>
        directives.computed.length > 0 || directives.needsPreprocessor || directives.testsFiles,
    )
    const computed = computing.flatMap(({ directory, directives }) =>
      directives.computed.map((text) => ({ text, directory })),
    )
    for (const [text, uses] of Map.groupBy(computed, (use) => use.text)) {
      if (this.#unexpanded.has(text)) continue
      const names = expandHeaderNames(text, files, macros)
      if (names === undefined) this.#unexpanded.add(text)
      const beside = [...new Set(uses.map(({ directory }) => directory))]
      for (const name of names ?? []) this.#follow(name, beside)
    }
    const { tested, isComplete } = findHasIncludeTargets(files, macros)
    this.#hasComputedTest = !isComplete
    for (const { file, name } of tested) {
      const directory = file === undefined ? undefined : sources[file]?.directory
      this.#follow(name, directory === undefined ? everywhere() : [directory])
    }
    this.#includers = [...new Set(computing.map(({ directory }) => directory))]
    if (this.#unexpanded.size > 0) this.#followMentions()
    const { reported } = this.#search
    if (reported === undefined) return
    for (const name of reported.headers) this.#follow(name, this.#includers)
    for (const name of reported.assemblerInputs) this.#followForAssembler(name)
  }

  /**
   * Guesses where the includes that could not be expanded lead: to the headers that macros name, as Boost.Preprocessor's
   * iterations do, or into a directory whose name precedes a macro. Every machine makes the same guess.
   */
  #followMentions(): void {
    for (const { directory, directives } of this.#sources.slice(this.#mentionedCount)) {
      this.#mentionedCount += 1
      const { headers, directories } = directives.mentions
      for (const name of headers) this.#follow(name, [directory])
      for (const name of directories.flatMap((one) => this.#headersBelow(one)))
        this.#follow(`<${name}>`, [])
    }
  }

  /** Returns the headers below a directory of the search path, at its first use. A huge one gives none. */
  #headersBelow(name: string): string[] {
    if (this.#listed.has(name)) return []
    this.#listed.add(name)
    return [...this.#directories].flatMap((from) => {
      const top = this.#index.walk(from, name)?.node
      if (top?.kind !== 'dir') return []
      const found: string[] = []
      // The list grows in the loop.
      const paths = ['']
      for (const path of paths) {
        if (paths.length > LISTED_MAX) return []
        if (HEADER.test(path)) found.push(name + path.slice(1))
        else if (this.#index.walk(top, `.${path}`)?.node.kind === 'dir')
          paths.push(
            ...readdirOrEmptySync(top.path + path)
              .toSorted()
              .map((one) => `${path}/${one}`),
          )
      }
      return found
    })
  }

  /** Includes all candidates for a header. `beside` lists the directories of the files that may include it. */
  #follow(name: HeaderName, beside: readonly FileNode[]): Candidates[] {
    const path = pathOfHeader(name)
    this.#hasAbsoluteName ||= path.isAbsolute
    const near = name.startsWith('"') ? beside : []
    return [
      ...near.map((directory) => this.#include(this.#lookups.in(directory), path)),
      this.#includeFromSearchPath(path),
    ]
  }

  /** Follows an assembler input, recursively. The assembler searches the working directory and the `-I` directories. */
  #followForAssembler(name: string): void {
    this.#follow(`"${name}"`, [this.#cwd])
  }

  #wholePath(): SearchPath {
    return (this.#searchPath ??= this.#lookups.searchPath([...this.#directories]))
  }

  #includeFromSearchPath(path: SplitPath): Candidates {
    return this.#include(path.isAbsolute ? this.#lookups.in(this.#cwd) : this.#wholePath(), path)
  }

  /** Adds the candidates for a header as included sources, unless this scan has them. */
  #include(searchPath: SearchPath, path: SplitPath): Candidates {
    const found = this.#lookups.find(searchPath, path)
    if (this.#lookups.take(found)) this.#add(found)
    return found
  }

  #take(from: FileNode, path: string | SplitPath): ResolvedPath | undefined {
    const found = new Candidates()
    const reached = found.add(this.#index, from, typeof path === 'string' ? splitPath(path) : path)
    this.#add(found)
    return reached
  }

  #add({ nodes, escapes, headers }: Candidates): void {
    for (const node of nodes) this.#nodes.add(node)
    for (const one of escapes) this.#escapes.push(one)
    for (const { node, directory } of headers) {
      const seenIn = this.#seen.get(node)
      if (seenIn?.includes(directory) === true) continue
      if (seenIn === undefined) this.#seen.set(node, [directory])
      else seenIn.push(directory)
      if (
        this.#sources.push({
          directory,
          directives: directivesOf(this.#index, node, this.#search.facts),
        }) > FILES_MAX
      )
        throw new LocalOnly(because('tooManyHeaders', FILES_MAX))
    }
  }
}
