/**
 * Where the objects of Nix and Guix stores are: for the hash in the name of each, a closure that has it.
 *
 * It is a cache. What it lacks is built or substituted again, and what it says is proved by the closure.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import { onDemand } from '../../base/on-demand.ts'
import { hashIn } from '../../nix/store-path.ts'
import { isDamage, condemnCache, openCache, type Database } from '../../store/open-level.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { BlobRefWire, type BlobRef } from '../../wire/digest.ts'

/** Objects that are known; beyond it the one that was added longest ago goes. About 150 bytes each. */
const OBJECTS_MAX = 2_000_000

export interface IndexedObject {
  /** Of an object, or of a derivation. */
  readonly path: string
  /** The listing of a closure that has it; of a derivation the log of its build. */
  readonly closure: BlobRef
  /** Of a log: the users whose requests waited for that build. */
  readonly users?: readonly string[] | undefined
  /** The key of each of these users, where it is known. */
  readonly holders?: readonly (string | null)[] | undefined
}

const Stored = z.object({
  path: z.string(),
  closure: BlobRefWire,
  sequence: z.int(),
  holders: z.array(z.string().nullable()).readonly().optional(),
  users: z.array(z.string()).readonly().optional(),
})

export class ObjectIndex implements AsyncDisposable {
  readonly #log: Logger
  readonly #directory: string
  readonly #countMax: number
  /** Opened when it is first needed: most nodes never see a store. */
  readonly #database = onDemand(() => this.#open())
  #nextSequence = 0
  #count = 0
  #last: Promise<unknown> = Promise.resolve()

  constructor(log: Logger, options: { readonly directory: string; readonly countMax?: number }) {
    this.#log = log
    this.#directory = options.directory
    this.#countMax = options.countMax ?? OBJECTS_MAX
  }

  #open(): Promise<Database> {
    return openCache({ log: this.#log }, { directory: this.#directory }, async (db) => {
      const [last] = await db.keys({ ...ORDER, limit: 1, reverse: true }).all()
      const [first] = await db.keys({ ...ORDER, limit: 1 }).all()
      this.#nextSequence = last === undefined ? 0 : sequenceOf(last) + 1
      // Those that were replaced leave gaps: the count is an upper bound.
      this.#count = first === undefined ? 0 : this.#nextSequence - sequenceOf(first)
      return db
    })
  }

  /** Those that are known, by the hashes in their names. */
  async find(hashes: readonly string[]): Promise<IndexedObject[]> {
    try {
      const db = await this.#database.get()
      return hashes.flatMap((hash) => {
        const bytes = db.getSync(objectKey(hash))
        if (bytes === undefined) return []
        const { sequence: _sequence, ...object } = decodeObject(Stored, bytes, 'indexed object')
        return [object]
      })
    } catch (error) {
      await this.#condemn(error)
      return []
    }
  }

  /** Never fails: what cannot be written is not known. */
  add(objects: readonly IndexedObject[]): Promise<void> {
    const added = this.#last
      .then(() => this.#write(objects))
      .catch((error: unknown) => this.#condemn(error))
    this.#last = added
    return added
  }

  async #write(objects: readonly IndexedObject[]): Promise<void> {
    const db = await this.#database.get()
    const batch = db.batch()
    for (const object of objects) {
      const key = objectKey(hashIn(object.path))
      const before = db.getSync(key)
      if (before !== undefined)
        batch.del(orderKey(decodeObject(Stored, before, 'indexed object').sequence))
      const sequence = this.#nextSequence++
      batch.put(key, encodeObject(Stored, { ...object, sequence })).put(orderKey(sequence), key)
    }
    this.#count += objects.length
    if (this.#count > this.#countMax) {
      const oldest = await db.iterator({ ...ORDER, limit: this.#count - this.#countMax }).all()
      for (const [order, key] of oldest) batch.del(order).del(key)
      this.#count -= oldest.length
    }
    await batch.write()
  }

  async #condemn(error: unknown): Promise<void> {
    this.#log.warn({ err: error, directory: this.#directory }, 'the index of store objects failed')
    const db = isDamage(error) ? await this.#database.ifOpen() : undefined
    if (db !== undefined) condemnCache(db)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#last
    const db = await this.#database.ifOpen()
    await db?.close()
  }
}

/** `o` + hash → object; `s` + sequence → the key of the object, in order of arrival. */
const objectKey = (hash: string): Buffer => Buffer.from(`o${hash}`)
const ORDER = { gte: Buffer.from('s'), lt: Buffer.from('t') }

function orderKey(sequence: number): Buffer {
  const bytes = Buffer.alloc(9, 's')
  bytes.writeBigUInt64BE(BigInt(sequence), 1)
  return bytes
}

const sequenceOf = (key: Uint8Array): number => Number(Buffer.from(key).readBigUInt64BE(1))
