/**
 * Where the objects of Nix and Guix stores are: for the hash in the name of each, a closure that has it.
 *
 * It is a cache. What it lacks is built or substituted again, and what it says is proved by the closure.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import { hashIn, isDerivation } from '../../nix/store-path.ts'
import type { OldFormat } from '../../store/caches/migration.ts'
import type { InlineValue, SignedEntries } from '../../store/caches/signed-entries.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { digestBytes, digestFromBytes, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { IndexedPath, type UploadInfo } from '../../wire/jobs/store-objects.ts'

export interface IndexedObject {
  /** Of an object, or of a derivation. */
  readonly path: string
  /** The listing of a closure that has it; of a derivation the log of its build. */
  readonly closure: BlobRef
  /** Set in the record of an upload: see upload-records.ts. */
  readonly upload?: UploadInfo | undefined
  /** Of a log: the users whose requests waited for that build. */
  readonly users?: readonly string[] | undefined
  /** The key of each of these users, where it is known. */
  readonly holders?: readonly (string | null)[] | undefined
}

/** The hash of a store path has 32 characters, and a key has 32 bytes. */
const keyOf = (hash: string): Digest => digestFromBytes(Buffer.alloc(32, hash))
const valueOf = (object: IndexedObject): InlineValue => ({
  key: keyOf(hashIn(object.path)),
  inline: encodeObject(IndexedPath, object),
})

export class ObjectIndex implements AsyncDisposable {
  readonly #log: Logger
  readonly #entries: SignedEntries
  #last: Promise<unknown> = Promise.resolve()

  constructor(log: Logger, entries: SignedEntries) {
    this.#log = log
    this.#entries = entries
  }

  /** The known objects among these hashes. The root's entry for a path comes before this node's own. */
  async find(hashes: readonly string[]): Promise<IndexedObject[]> {
    const keys = hashes.map(keyOf)
    const found = new Map<Digest, IndexedObject>()
    for (const entry of await this.#entries
      .find({ keys })
      .catch((error: unknown) => this.#failed(error))) {
      const object = decodeObject(IndexedPath, entry.inline, 'indexed object')
      // Only the root decides who may read the log of a derivation.
      if (this.#entries.isOwn(entry) ? !found.has(entry.key) : !isDerivation(object.path))
        found.set(entry.key, object)
    }
    return keys.flatMap((key) => found.get(key) ?? [])
  }

  /** Never rejects: an object that cannot be indexed is a miss. */
  async add(objects: readonly IndexedObject[]): Promise<void> {
    await (this.#last = this.#last
      .then(() => this.#entries.put(objects.map(valueOf)))
      .catch((error: unknown) => this.#failed(error)))
  }

  #failed(error: unknown): never[] {
    this.#log.warn({ err: error }, 'the index of store objects failed')
    return []
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#last
  }
}

const Numbered = IndexedPath.extend({ sequence: z.int().min(0) })

/** The index of version 0.1: row `o` + hash has the object, with its number in the order of arrival. */
export const OLD_PATHS: OldFormat = {
  prefix: 'o',
  rowsFor: ({ keys = [] }) =>
    keys.map((key) => `o${Buffer.from(digestBytes(key)).toString('latin1')}`),
  valueIn(bytes) {
    const { sequence, ...object } = decodeObject(Numbered, bytes, 'indexed object')
    return { ...valueOf(object), writtenAtWallMs: sequence }
  },
}
