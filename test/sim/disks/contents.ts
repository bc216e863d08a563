/** The files and directory trees of a simulation. A name gives an entry its size, and decides whether it is a tree. */
import { refOfBytes, type BlobRef, type Digest } from '../../../src/wire/core/digest.ts'
import { blobOf, encodeTree, type Entry } from '../../../src/wire/core/tree.ts'
import { sha } from '../../scheduler/samples.ts'
import type { Dice } from '../dice.ts'

export const MIB = 1024 ** 2

export type StoredEntry = Exclude<Entry, { kind: 'symlink' }>

export const storedOf = (entries: Iterable<Entry>): StoredEntry[] =>
  [...entries].filter((entry) => entry.kind !== 'symlink')

export const fileOf = (text: string, size: number): StoredEntry => ({
  kind: 'file',
  digest: sha(text),
  size,
  executable: false,
})

export class Contents {
  readonly #dice: Dice
  readonly #typicalBytes: number
  readonly #shapes = new Map<string, { readonly sizeBytes: number; readonly isTree: boolean }>()
  readonly #trees = new Map<Digest, { readonly listing: Uint8Array; readonly blobs: BlobRef[] }>()

  constructor(dice: Dice) {
    this.#dice = dice
    this.#typicalBytes = dice.pick([0.2, 1, 1, 3, 8]) * MIB
  }

  setSize(name: string, sizeBytes: number): void {
    if (!this.#shapes.has(name))
      this.#shapes.set(name, { sizeBytes, isTree: this.#dice.chance(0.4) })
  }

  sizeOf(name: string): number {
    const dice = this.#dice
    if (!this.#shapes.has(name))
      this.setSize(name, dice.between(3, this.#typicalBytes * (dice.chance(0.1) ? 10 : 2)))
    return this.#shapes.get(name)?.sizeBytes ?? 0
  }

  /** Trees of the same name share one of their files. */
  entryOf(name: string, salt: string): StoredEntry {
    const sizeBytes = this.sizeOf(name)
    if (this.#shapes.get(name)?.isTree !== true) return fileOf(`${name} ${salt}`, sizeBytes)
    const part = (text: string) => fileOf(`${name} ${text}`, Math.ceil(sizeBytes / 3))
    return this.#treeOf([part('shared'), this.#treeOf([part(`a ${salt}`), part(`b ${salt}`)])])
  }

  #treeOf(children: readonly StoredEntry[]): StoredEntry {
    const listing = encodeTree(children.map((entry, at) => ({ name: `e${at}`, entry })))
    const ref = refOfBytes(listing)
    this.#trees.set(ref.digest, { listing, blobs: [ref, ...this.blobsOf(children)] })
    return { kind: 'dir', ...ref }
  }

  listingOf(digest: Digest): Uint8Array | undefined {
    return this.#trees.get(digest)?.listing
  }

  /** Returns all blobs of the entries, each listing before its contents. */
  blobsOf(entries: readonly Entry[]): BlobRef[] {
    return entries.flatMap((entry) => {
      const blob = blobOf(entry)
      return blob === undefined ? [] : (this.#trees.get(blob.digest)?.blobs ?? blob)
    })
  }

  /** Whether `records` has the blob, and all that is below it. */
  isWholeIn(records: ReadonlyMap<Digest, unknown>, digest: Digest): boolean {
    const below = this.#trees.get(digest)?.blobs ?? []
    return records.has(digest) && below.every((blob) => records.has(blob.digest))
  }
}
