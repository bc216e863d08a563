/**
 * A manifest lists earlier results of compiles that differ only in inputs which a compiler may not use (docs/compile-path.md). Each
 * entry names the inputs that its compile did use, and is encrypted with their contents. So an entry matches exactly if
 * it decrypts, and its result stays hidden from a reader who lacks one of those inputs.
 */
import { createCipheriv, createDecipheriv, hash } from 'node:crypto'
import { crc32 } from 'node:zlib'
import * as z from 'zod'
import type { Random } from '../../base/random.ts'
import { BlobRefJson, DigestHex, sha256, type Digest } from '../../wire/core/digest.ts'
import type { Result } from './result.ts'

/** A full manifest drops its oldest entry. */
const ENTRIES_MAX = 16
const NONCE_BYTES = 12
const TAG_BYTES = 16
const ID_BYTES = 4

/** The key of a compile, split by whether the result certainly depends on an input. */
export interface SplitKey {
  /** A digest of all inputs that are not optional. */
  readonly fixed: Digest
  /** The digest or value of each input that the compiler may not use, by name. */
  readonly optional: ReadonlyMap<string, string>
  /** Returns the names of the optional inputs that a result depends on, or undefined if its trace does not hold here. */
  usedBy(result: Result): readonly string[] | undefined
}

/** Only a mesh that shares manifests needs the key. */
export type LazySplitKey = () => SplitKey | undefined

export const ManifestEntries = z
  .array(z.object({ used: z.string(), sealed: z.string() }))
  .max(ENTRIES_MAX)
export type ManifestEntries = z.infer<typeof ManifestEntries>

/** The full key of a compile, and the blob of its result if the mesh has one. */
const ResultPointer = z.object({ key: DigestHex, blob: BlobRefJson.optional() })
export type ResultPointer = z.infer<typeof ResultPointer>

export interface ManifestMatch extends ResultPointer {
  /** Whether the result's trace holds here, and leads to the inputs that the entry names. */
  accepts(result: Result): boolean
}

/** Reads and extends the manifest of one compile. */
export class Manifest {
  /** The key of the manifest in a cache. The encryption keys cannot be derived from it. */
  readonly key: Digest
  readonly #split: SplitKey
  readonly #secret: string
  readonly #seed: number

  /** Manifests with different `scope` share no entries. */
  constructor(split: SplitKey, scope: string) {
    this.#split = split
    this.#secret = `${split.fixed} ${scope}`
    this.#seed = crc32(this.#secret)
    this.key = sha256(`manifest 1 ${this.#secret}`)
  }

  /** Yields the entries whose inputs are unchanged, newest first. */
  *matchesIn(entries: ManifestEntries): Generator<ManifestMatch, undefined> {
    const cipherKeys = new Map<string, Buffer>()
    for (const { used, sealed } of entries) {
      const cipherKey = cipherKeys.getOrInsertComputed(used, () => this.#cipherKeyOf(used))
      const pointer = decrypt(ResultPointer, sealed, cipherKey)
      if (pointer !== undefined)
        yield { ...pointer, accepts: (result) => this.#usedBy(result) === used }
    }
  }

  /** Returns `entries` with one for the result, or undefined if the result cannot be listed or is listed already. */
  extend(
    entries: ManifestEntries,
    result: Result,
    pointer: ResultPointer,
    random: Random,
  ): ManifestEntries | undefined {
    const used = this.#usedBy(result)
    if (used === undefined) return undefined
    const cipherKey = this.#cipherKeyOf(used)
    const others: ManifestEntries = []
    for (const entry of entries) {
      const old = entry.used === used ? decrypt(ResultPointer, entry.sealed, cipherKey) : undefined
      if (old === undefined) others.push(entry)
      else if (old.key === pointer.key && old.blob?.digest === pointer.blob?.digest)
        return undefined
    }
    return [{ used, sealed: encrypt(pointer, cipherKey, random) }, ...others].slice(0, ENTRIES_MAX)
  }

  /** Encodes the used inputs as sorted checksums of their names. A collision only adds an unused input to the key. */
  #usedBy(result: Result): string | undefined {
    const names = this.#split.usedBy(result)
    if (names === undefined) return undefined
    const ids = Uint32Array.from(names, (name) => crc32(name, this.#seed)).toSorted()
    const bytes = Buffer.alloc(ids.length * ID_BYTES)
    for (const [at, id] of ids.entries()) bytes.writeUInt32LE(id, at * ID_BYTES)
    return bytes.toString('base64')
  }

  #cipherKeyOf(used: string): Buffer {
    const bytes = Buffer.from(used, 'base64')
    const ids = new Set<number>()
    for (let at = 0; at + ID_BYTES <= bytes.length; at += ID_BYTES) ids.add(bytes.readUInt32LE(at))
    const { optional } = this.#split
    const names = [...optional.keys()].filter((name) => ids.has(crc32(name, this.#seed)))
    const lines = names.toSorted().map((name) => `${name}\0${optional.get(name)}`)
    return hash('sha256', `entry ${this.#secret}\0${lines.join('\0')}`, 'buffer')
  }
}

export function encrypt(value: unknown, key: Buffer, random: Random): string {
  const nonce = random.bytes(NONCE_BYTES)
  const cipher = createCipheriv('aes-256-gcm', key, nonce)
  const body = [cipher.update(JSON.stringify(value)), cipher.final()]
  return Buffer.concat([nonce, ...body, cipher.getAuthTag()]).toString('base64')
}

/** Returns undefined if the entry has another key or is malformed. */
export function decrypt<T>(schema: z.ZodType<T>, sealed: string, key: Buffer): T | undefined {
  const bytes = Buffer.from(sealed, 'base64')
  try {
    const nonce = bytes.subarray(0, NONCE_BYTES)
    const decipher = createDecipheriv('aes-256-gcm', key, nonce, { authTagLength: TAG_BYTES })
    decipher.setAuthTag(bytes.subarray(-TAG_BYTES))
    const body = [decipher.update(bytes.subarray(NONCE_BYTES, -TAG_BYTES)), decipher.final()]
    return schema.parse(JSON.parse(Buffer.concat(body).toString()))
  } catch {
    return undefined
  }
}
