/** Predicts the compiled crates and native libraries that a crate needs. */
import { readSync } from 'node:fs'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { readSymbolNames } from '../../../formats/elf.ts'
import { openFile } from '../../../io/fs/file-io.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { DigestStore, FileNode } from '../../inputs/file-index.ts'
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
/** The functions that give a file's times, permissions or owner, in the legacy and the v0 mangling. */
const FILE_STATUS =
  /2fs\w{0,12}8Metadata\d+(?:modified|created|accessed|permissions)|MetadataExt\S{0,4}?\d{1,2}(?:st_)?(?:[acm]time|mode|[ug]id)/
/** Every macro calls the empty `<() as Encode>::encode`. Without that symbol, the functions above may be inlined too. */
const UNOPTIMIZED =
  /\$LP\$\$RP\$\$u20\$as\$u20\$proc_macro\.\.bridge\.\.rpc\.\.Encode|6bridge3rpcuI\w{0,12}6Encode/

const hashes = new BoundedMap<Digest, string>(8_192)
/** For each directory, the names of its crates by their hashes. */
const listings = new BoundedMap<string, ReadonlyMap<string, string>>(8)

/** Adds all dependencies, and returns whether there is a proc macro among them. Throws LocalOnly. */
export function addCrates(
  inputs: InputSet,
  command: RustCommand,
  {
    digests,
    ofSysroot,
  }: { readonly digests: DigestStore; readonly ofSysroot: ReadonlySet<string> },
): boolean {
  const needed = new Set<string>()
  let hasMacros = false
  const add = (path: string): boolean => {
    const node = inputs.add(path)
    if (node?.kind !== 'file') return false
    inputs.index.trustTimestamps(node)
    const digest = inputs.index.digestOf(node, digests)
    const known = hashes.get(digest) ?? readDependencyHashes(node)
    hashes.setNewest(digest, known)
    for (const hash of known.split(' ')) if (hash !== '' && !ofSysroot.has(hash)) needed.add(hash)
    hasMacros ||= path.endsWith('.so')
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
  let isListed = false
  for (const hash of needed) {
    if (!isListed && !directories.some((one) => listings.get(one)?.has(hash))) {
      for (const one of directories) listings.setNewest(one, cratesIn(readdirOrEmptySync(one)))
      isListed = true
    }
    for (const one of directories) {
      const name = listings.get(one)?.get(hash)
      if (name !== undefined) addCrate(`${one}/${name}`)
    }
  }
  return hasMacros
}

/** Whether a proc macro may use more of a file's status than its type and size. The rest differs in a job. */
export function mayUseFileStatus({ path }: FileNode): boolean {
  const names = readSymbolNames(path)?.toString('latin1') ?? ''
  return !UNOPTIMIZED.test(names) || FILE_STATUS.test(names)
}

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
  const names = libraries.map((one) => one.replace(/^.*=/, '').replace(/:.*/, ''))
  const paths = codegenValuesOf(command, /^profile-use$/)
  for (const directory of searchPathOf(command, 'native')) {
    for (const name of names)
      paths.push(...[name, `lib${name}.a`, `lib${name}.so`].map((one) => `${directory}/${one}`))
    if (command.links && directory.startsWith(`${built}/`))
      for (const name of readdirOrEmptySync(directory))
        if (LINKER_INPUT.test(name)) paths.push(`${directory}/${name}`)
  }
  if (command.links)
    paths.push(...codegenValuesOf(command, /^link-args?$/).flatMap((one) => one.split(/[ ,=]|^-T/)))
  for (const path of paths) if (inputs.find(path)?.kind === 'file') inputs.add(path)
}
