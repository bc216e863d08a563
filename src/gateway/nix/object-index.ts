/**
 * Maps the hash of a Nix or Guix store path to a closure that contains the object. The root's entries are its decisions
 * (ADR 20). A path without an entry is built or substituted again.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import { EMPTY_IMAGE_TREE } from '../../nix/graphs/mesh-derivation.ts'
import type { PathDecision } from '../../wire/jobs/path-decisions.ts'
import { hashPartOfPath, isDerivation } from '../../nix/encoding/store-path.ts'
import type { LegacyDatabaseFormat } from '../../store/caches/migration.ts'
import type { InlineValue, SignedEntries } from '../../store/caches/signed-entries.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import {
  digestBytes,
  digestFromBytes,
  refOfBytes,
  type BlobRef,
  type Digest,
} from '../../wire/core/digest.ts'
import {
  NixPathIndexEntry,
  type UploadedNarinfoFields,
} from '../../wire/jobs/nix-object-messages.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

export interface IndexedObject extends Omit<PathDecision, 'content'> {
  /** Set if the entry is a decision. Versions up to 0.5 made none. */
  readonly content?: Digest | undefined
  /** Store path of an object or a derivation. */
  readonly path: string
  /** The listing of a closure that contains the object. For a derivation, its build log. */
  readonly closure: BlobRef
  /** Signatures, deriver and content address. Set only in the extra entry of an upload (upload-records.ts). */
  readonly upload?: UploadedNarinfoFields | undefined
  /** For a log, the users whose requests waited for that build. */
  readonly users?: readonly string[] | undefined
  /** The public key of each user in `users`, or null if unknown. */
  readonly holders?: readonly (string | null)[] | undefined
}

export const decisionIn = ({ content, ...entry }: IndexedObject): PathDecision | undefined =>
  content && { ...entry, content }

/** The entry of a dropped path leads to an empty directory, so that it holds none of the path's blobs. */
export const entryOfDecision = (decision: PathDecision): IndexedObject =>
  decision.isDropped ? { ...decision, closure: refOfBytes(EMPTY_IMAGE_TREE) } : decision

export const byHashPart = (found: readonly IndexedObject[]): Map<string, IndexedObject> =>
  new Map(found.map((object) => [hashPartOfPath(object.path), object]))

/** The hash of a store path has 32 characters, and a key has 32 bytes. */
const keyOf = (hash: string): Digest => digestFromBytes(Buffer.alloc(32, hash))
const valueOf = (object: IndexedObject): InlineValue => ({
  key: keyOf(hashPartOfPath(object.path)),
  inline: encodeObject(NixPathIndexEntry, object),
})

export class ObjectIndex implements AsyncDisposable {
  readonly #log: Logger
  readonly #entries: SignedEntries
  readonly #writes = new SerialQueue()

  constructor(log: Logger, entries: SignedEntries) {
    this.#log = log
    this.#entries = entries
  }

  /** Returns the indexed objects for these hashes. The root's entry takes precedence over this node's own. */
  async find(hashes: readonly string[]): Promise<IndexedObject[]> {
    const keys = hashes.map(keyOf)
    const found = new Map<Digest, IndexedObject>()
    for (const entry of await this.#entries
      .find({ keys })
      .catch((error: unknown) => this.#failed(error))) {
      const object = decodeObject(NixPathIndexEntry, entry.inline, 'indexed object')
      // Ignore other nodes' `.drv` entries: they lead to build logs, and only the root decides who may read those.
      if (this.#entries.isOwn(entry) ? !found.has(entry.key) : !isDerivation(object.path))
        found.set(entry.key, object)
    }
    return keys.flatMap((key) => found.get(key) ?? [])
  }

  async findByHash(hashes: readonly string[]): Promise<Map<string, IndexedObject>> {
    return byHashPart(await this.find(hashes))
  }

  /** Yields this node's own entries in batches. They are unverified, so look one up before you act on it. */
  async *unverified(): AsyncGenerator<IndexedObject[]> {
    for await (const values of this.#entries.unverifiedValues())
      yield values.map((value) => decodeObject(NixPathIndexEntry, value, 'indexed object'))
  }

  /** Never rejects: an object that cannot be indexed is a miss. */
  async add(objects: readonly IndexedObject[]): Promise<void> {
    await this.#writes
      .run(() => this.#entries.put(objects.map(valueOf)))
      .catch((error: unknown) => this.#failed(error))
  }

  #failed(error: unknown): never[] {
    this.#log.warn({ err: error }, 'the index of store objects failed')
    return []
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writes.settled()
  }
}

const Numbered = NixPathIndexEntry.extend({ sequence: z.int().min(0) })

/** The index of version 0.1: row `o` + hash has the object, with its number in the order of arrival. */
export const LEGACY_OBJECT_INDEX: LegacyDatabaseFormat = {
  prefix: 'o',
  rowsFor: ({ keys = [] }) =>
    keys.map((key) => `o${Buffer.from(digestBytes(key)).toString('latin1')}`),
  valueIn(bytes) {
    const { sequence, ...object } = decodeObject(Numbered, bytes, 'indexed object')
    return { ...valueOf(object), writtenAtWallMs: sequence }
  },
}
