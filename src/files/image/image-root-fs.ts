/** Reads paths in a tree as if chrooted into it: symlinks resolve within the tree, never on the host. */
import { MeshError } from '../../base/errors.ts'
import { verifyBlobStream } from '../verify-blob-stream.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { ReadBlob } from '../materialize.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { IMAGE_ENTRIES_MAX } from '../../wire/images/images.ts'
import { decodeTree, entryIn, type Entry, type Tree } from '../../wire/core/tree.ts'

/** Maximum number of symlinks per lookup, as in Linux. */
const LINKS_MAX = 40

export class ImageRootFs {
  readonly #read: ReadBlob
  readonly #root: Entry
  readonly #trees = new Map<string, Tree>()

  constructor(read: ReadBlob, root: Entry) {
    this.#read = (ref) => verifyBlobStream(read(ref), ref)
    this.#root = root
  }

  /** Resolves an absolute path, following all symlinks; undefined if it does not exist. */
  async find(path: string): Promise<Entry | undefined> {
    let rest = path.split('/').filter((segment) => segment !== '' && segment !== '.')
    let links = 0
    const above: Entry[] = []
    let here = this.#root
    for (let name = rest.shift(); name !== undefined; name = rest.shift()) {
      if (name === '..') {
        here = above.pop() ?? this.#root
        continue
      }
      if (here.kind !== 'dir') return undefined
      const next = entryIn(await this.#tree(here), name)
      if (next === undefined) return undefined
      if (next.kind === 'symlink') {
        if (++links > LINKS_MAX) return undefined
        rest = [...next.target.split('/').filter((one) => one !== '' && one !== '.'), ...rest]
        if (!next.target.startsWith('/')) continue
        above.length = 0
        here = this.#root
        continue
      }
      above.push(here)
      here = next
    }
    return here
  }

  /** Reads a file; undefined if it is missing or exceeds `bytesMax`. */
  async read(path: string, bytesMax: number): Promise<Uint8Array | undefined> {
    const entry = await this.find(path)
    if (entry?.kind !== 'file' || entry.size > bytesMax) return undefined
    return collectBytes(this.#read(entry), entry.size)
  }

  /** Lists a directory; empty if it is missing. */
  async list(path: string): Promise<string[]> {
    const entry = await this.find(path)
    return entry?.kind === 'dir' ? (await this.#tree(entry)).map(({ name }) => name) : []
  }

  /** Returns the total file size and entry count. Throws MESH0211 beyond IMAGE_ENTRIES_MAX. */
  async measure(): Promise<{ readonly sizeBytes: number; readonly fileCount: number }> {
    let sizeBytes = 0
    let fileCount = 0
    const open: Entry[] = [this.#root]
    for (let next = open.pop(); next !== undefined; next = open.pop()) {
      if (next.kind === 'file') sizeBytes += next.size
      if (next.kind !== 'dir') continue
      for (const { entry } of await this.#tree(next)) {
        fileCount += 1
        if (fileCount > IMAGE_ENTRIES_MAX)
          throw new MeshError('MESH0211', `the image has more than ${IMAGE_ENTRIES_MAX} entries`)
        open.push(entry)
      }
    }
    return { sizeBytes, fileCount }
  }

  async #tree(ref: Extract<Entry, { kind: 'dir' }>): Promise<Tree> {
    const known = this.#trees.get(ref.digest)
    if (known !== undefined) return known
    if (ref.size > OBJECT_BYTES_MAX) throw new MeshError('MESH0210', 'a listing is too long')
    const tree = decodeTree(await collectBytes(this.#read(ref), ref.size))
    this.#trees.set(ref.digest, tree)
    return tree
  }
}
