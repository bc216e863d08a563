/** Predicts the compiled crates and native libraries that a crate needs. */
import { readSync } from 'node:fs'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { readSymbols } from '../../../formats/elf-contents.ts'
import { readElf } from '../../../formats/elf.ts'
import { openFile } from '../../../io/fs/file-io.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { FactCache, FileNode } from '../../inputs/file-index.ts'
import { findRuntimeDependencies } from '../../inputs/program-files.ts'
import { codegenValuesOf, searchPathOf, valuesOf, type RustCommand } from './command.ts'
import type { InputSet } from './input-set.ts'

/**
 * `--extern` names only direct dependencies. The metadata of each begins with a list of all its own, direct or not, in
 * which the hash of each file name is a string. Strings end with the byte C1.
 */
const HASH_IN_METADATA = /(?<=-)[\da-f]{16}(?=\u00C1)/g
const METADATA_HEAD_BYTES = 512 * 1024
const CRATE_FILE = /^(lib\w+-([\da-f]{16}))\.(?:rmeta|rlib|so)$/
const LINKER_INPUT = /\.(?:a|o|x|lds?|so[.\d]*)$/
/** Linker options whose value is a file that the linker reads. */
const LINKER_FILE_OPTION = /^-T$|-(?:script|list|symbols-file|ordering-file|specs)$/

const hashes = new BoundedMap<Digest, string>(8_192)
const neededLibraries = new BoundedMap<Digest, readonly string[]>(1_024)
/** For each directory, the names of its crates by their hashes. Newer versions of cargo give each crate a directory. */
const listings = new BoundedMap<string, ReadonlyMap<string, string>>(8_192)

/** Adds all dependencies, and returns their files. Throws LocalOnly. */
export function addCrates(
  inputs: InputSet,
  command: RustCommand,
  { facts, ofSysroot }: { readonly facts: FactCache; readonly ofSysroot: ReadonlySet<string> },
): Set<FileNode> {
  const needed = new Set<string>()
  const crates = new Set<FileNode>()
  const add = (path: string): boolean => {
    const node = inputs.add(path)
    if (node?.kind !== 'file') return false
    inputs.index.trustTimestamps(node)
    const digest = inputs.index.digestOf(node, facts)
    const known = hashes.get(digest) ?? readDependencyHashes(node)
    hashes.setNewest(digest, known)
    for (const hash of known.split(' ')) if (hash !== '' && !ofSysroot.has(hash)) needed.add(hash)
    crates.add(node)
    return true
  }
  // A library may still be in the making when its metadata is used, so its presence must not change the job.
  const addCrate = (stem: string): void => {
    for (const ending of ['rmeta', 'rlib', 'so'])
      if (add(`${stem}.${ending}`) && !command.links) return
  }
  for (const text of valuesOf(command, '--extern').filter((one) => one.includes('='))) {
    const path = text.slice(text.indexOf('=') + 1)
    add(path)
    addCrate(path.replace(/\.\w+$/, ''))
  }
  const directories = searchPathOf(command, 'crates')
  let search = searchIn(directories, (one) => listings.get(one) ?? list(one))
  let isListed = false
  for (const hash of needed) {
    if (!isListed && search(hash).length === 0) {
      search = searchIn(directories, list)
      isListed = true
    }
    for (const stem of search(hash)) addCrate(stem)
  }
  return crates
}

function list(directory: string): ReadonlyMap<string, string> {
  const listing = cratesIn(readdirOrEmptySync(directory))
  listings.setNewest(directory, listing)
  return listing
}

/** Returns a function from a crate's hash to its paths without extension. It keeps its listings, which the cache may evict. */
function searchIn(
  directories: readonly string[],
  listingOf: typeof list,
): (hash: string) => string[] {
  const all = directories.map((directory) => ({ directory, listing: listingOf(directory) }))
  return (hash) =>
    all
      .filter(({ listing }) => listing.has(hash))
      .map(({ directory, listing }) => `${directory}/${listing.get(hash)}`)
}

/** Adds the shared libraries of proc macros, and returns the directories in which a job must look for them. Throws LocalOnly. */
export function addMacroLibraries(
  inputs: InputSet,
  macros: readonly FileNode[],
  {
    facts,
    env,
    ofCompiler,
  }: {
    readonly facts: FactCache
    readonly env: Context['env']
    readonly ofCompiler: readonly string[]
  },
): string[] {
  const withLibraries = macros.filter((node) => {
    const digest = inputs.index.digestOf(node, facts)
    const needed =
      neededLibraries.get(digest) ?? (isMacro(node) ? readElf(node.path)?.needed : undefined) ?? []
    neededLibraries.setNewest(digest, needed)
    return needed.some((name) => !ofCompiler.includes(name))
  })
  if (withLibraries.length === 0) return []
  const runtime = findRuntimeDependencies(
    withLibraries.map(({ path }) => path),
    env,
  )
  for (const path of runtime.paths) inputs.add(path)
  return runtime.env['LD_LIBRARY_PATH']?.split(':') ?? []
}

const isMacro = ({ path }: FileNode): boolean =>
  readSymbols(path, 'dynamic')?.some(({ name }) => name.startsWith('__rustc_proc_macro_decls')) ===
  true

/** Maps the hashes of the crates among these file names to the names without extension. */
export const cratesIn = (names: readonly string[]): Map<string, string> =>
  new Map(
    names.flatMap((name) => {
      const [, stem, hash] = CRATE_FILE.exec(name) ?? []
      return stem && hash ? [[hash, stem]] : []
    }),
  )

function readDependencyHashes({ path, size }: FileNode): string {
  using file = openFile(path, 'r')
  const head = Buffer.allocUnsafe(Math.min(size, METADATA_HEAD_BYTES))
  const text = head.toString('latin1', 0, readSync(file.fd, head))
  return structuredClone(text.match(HASH_IN_METADATA)?.join(' ') ?? '')
}

/** Adds the files that options name: native libraries, linker scripts, profiles. `built` is cargo's directory. Throws LocalOnly. */
export function addNamedFiles(inputs: InputSet, command: RustCommand, built: string): void {
  const libraries = valuesOf(command, '-l').filter(
    (one) => command.links || one.startsWith('static'),
  )
  const names = libraries.flatMap((one) => {
    const name = one.replace(/^.*=/, '').replace(/:.*/, '')
    return one.includes('+verbatim') ? [name] : [`lib${name}.a`, `lib${name}.so`]
  })
  const paths = codegenValuesOf(command, /^profile-use$/)
  for (const directory of searchPathOf(command, 'native')) {
    for (const name of names) paths.push(`${directory}/${name}`)
    if (command.links && directory.startsWith(`${built}/`))
      for (const name of readdirOrEmptySync(directory))
        if (LINKER_INPUT.test(name)) paths.push(`${directory}/${name}`)
  }
  const words = command.links
    ? codegenValuesOf(command, /^link-args?$/)
        .flatMap((one) => one.split(/[ ,=]|(?<=(?:^|,)-T)/))
        .filter((word) => word !== '' && word !== '-Wl')
    : []
  paths.push(
    ...words.filter(
      (word, at) => LINKER_INPUT.test(word) || LINKER_FILE_OPTION.test(words[at - 1] ?? ''),
    ),
  )
  for (const path of paths) if (inputs.find(path)?.kind === 'file') inputs.add(path)
}
