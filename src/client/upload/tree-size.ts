/** Computes the materialized size of an input: all files of a directory, not only its listing. */
import { decodeTree, type Entry } from '../../wire/core/tree.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Upload } from './upload.ts'

export class TreeSizeCalculator {
  readonly #upload: Pick<Upload, 'find'>
  readonly #known = new Map<Digest, number>()

  /** Trees are read from `upload`. For a directory that it lacks, only the size of the listing is counted. */
  constructor(upload: Pick<Upload, 'find'>) {
    this.#upload = upload
  }

  async of(entry: Entry): Promise<number> {
    if (entry.kind === 'symlink') return 0
    if (entry.kind === 'file') return entry.size
    const known = this.#known.get(entry.digest)
    if (known !== undefined) return known
    const pieces: Uint8Array[] = []
    const listing = this.#upload.find(entry.digest)
    if (listing === undefined) return entry.size
    for await (const piece of listing.open()) pieces.push(piece)
    let sizeBytes = 0
    for (const child of decodeTree(Buffer.concat(pieces))) sizeBytes += await this.of(child.entry)
    this.#known.set(entry.digest, sizeBytes)
    return sizeBytes
  }
}
