/** Encodes each directory of headers once, however many compiles have it with the same files. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { encodeFolderIncrementally, type Folder, type ListingSink } from '../../files/folder.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'

const KNOWN_MAX = 1_024

type Directory = Extract<Entry, { kind: 'dir' }>

function textOf(entry: Entry): string {
  if (entry.kind === 'symlink') return `>${entry.target}`
  return `${entry.kind === 'file' ? entry.executable : '/'}${entry.digest}`
}

export class DirectoryListingCache {
  readonly #known = new BoundedMap<
    Digest,
    { readonly entry: Directory; readonly bytes: Uint8Array }
  >(KNOWN_MAX)

  /** Encodes a directory like `encodeFolder`, reusing cached listings. */
  encode(sink: ListingSink, folder: Folder, path = '.', depth = 0): Directory {
    const entries: Folder = new Map()
    let text = String(depth)
    for (const [name, below] of folder) {
      const entry =
        below instanceof Map ? this.encode(sink, below, `${path}/${name}`, depth + 1) : below
      entries.set(name, entry)
      text += `\0${name}\0${textOf(entry)}`
    }
    const key = sha256(text)
    let listing = this.#known.get(key)
    const addBytes = (digest: Digest, bytes: Uint8Array): void => {
      listing = { entry: { kind: 'dir', digest, size: bytes.byteLength }, bytes }
    }
    // Subdirectories are already encoded, so the generator needs to be advanced only once.
    if (listing === undefined) encodeFolderIncrementally({ addBytes }, entries, path, depth).next()
    if (listing === undefined) throw new Error(`${path} was not encoded`)
    this.#known.setNewest(key, listing)
    sink.addBytes(listing.entry.digest, listing.bytes)
    return listing.entry
  }
}
