/**
 * Takes all that Nix and Guix need to know about a file tree from one walk in the order of its NAR: the archive's hash and
 * size, its references, a declared hash, and whether it contains a secret. The archive itself is never stored.
 */
import { createHash, type Hash } from 'node:crypto'
import { Hasher, type Digest } from '../wire/core/digest.ts'
import { NAR_MAGIC, paddingOf } from './nar-parser.ts'
import { CandidateHashSet, ReferenceScanner } from './store-references.ts'

/** The archive's small parts are collected, since each call of a hash has a fixed cost. Any name or link target fits. */
const BUFFER_BYTES = 64 * 1024
/** A shorter secret, such as a user name, occurs in innocent files. */
const SECRET_BYTES_MIN = 8

export interface NarScanRequest {
  /** The hash parts of the store paths that may be referenced. */
  readonly candidates: readonly string[]
  /** Another hash to take: of the archive, or only of the contents of its files. */
  readonly alsoHash?: { readonly algorithm: string; readonly isArchive: boolean } | undefined
  /** Values by name, which no file, link or name may contain. */
  readonly secrets?: ReadonlyMap<string, string> | undefined
}

export interface NarScan {
  readonly nar: { readonly sha256: Digest; readonly sizeBytes: number }
  /** The candidates that were found. */
  readonly references: readonly string[]
  /** The result of `alsoHash`, in hex. */
  readonly otherHash: string | undefined
}

/** The secrets that can be searched for, by name. */
export const searchableSecrets = (secrets: NarScanRequest['secrets']): [string, Buffer][] =>
  [...(secrets ?? [])]
    .map(([name, value]): [string, Buffer] => [name, Buffer.from(value)])
    .filter(([, bytes]) => bytes.byteLength >= SECRET_BYTES_MIN)

/** A node is `link`, or `file` with its `contents`, or `directory` with its entries; `end` closes each node and entry. */
export class NarScanner {
  /** The name of the first secret that was found. */
  leaked: string | undefined
  readonly #hasher = new Hasher()
  readonly #references: ReferenceScanner
  readonly #other: { readonly hash: Hash; readonly isArchive: boolean } | undefined
  readonly #secrets: readonly [string, Buffer][]
  readonly #overlapBytes: number
  /** The last bytes of the current file, for a secret that spans two pieces. */
  #tail = Buffer.alloc(0)
  readonly #buffer = Buffer.allocUnsafeSlow(BUFFER_BYTES)
  #filledBytes = 0
  #sizeBytes = 0

  constructor({ candidates, alsoHash, secrets }: NarScanRequest) {
    this.#references = new ReferenceScanner(new CandidateHashSet(candidates))
    this.#other = alsoHash && { ...alsoHash, hash: createHash(alsoHash.algorithm) }
    this.#secrets = searchableSecrets(secrets)
    this.#overlapBytes = Math.max(0, ...this.#secrets.map(([, bytes]) => bytes.byteLength))
    this.#words(NAR_MAGIC)
  }

  get hasSecrets(): boolean {
    return this.#secrets.length > 0
  }

  directory(): void {
    this.#words('(', 'type', 'directory')
  }

  entry(name: string): void {
    if (this.hasSecrets) this.#search(Buffer.from(name))
    this.#words('entry', '(', 'name', name, 'node')
  }

  link(target: string): void {
    if (this.hasSecrets) this.#search(Buffer.from(target))
    this.#words('(', 'type', 'symlink', 'target', target)
  }

  file(sizeBytes: number, isExecutable: boolean): void {
    this.#words('(', 'type', 'regular', ...(isExecutable ? ['executable', ''] : []), 'contents')
    this.#number(sizeBytes)
    if (this.hasSecrets) this.#tail = Buffer.alloc(0)
  }

  /** Consumes the next piece of the current file without retaining it. */
  contents(bytes: Uint8Array): void {
    if (this.#other?.isArchive === false) this.#other.hash.update(bytes)
    if (this.hasSecrets) {
      this.#tail = Buffer.concat([this.#tail.subarray(-this.#overlapBytes), bytes])
      this.#search(this.#tail)
    }
    this.#makeRoom(bytes.byteLength)
    if (bytes.byteLength > BUFFER_BYTES) return this.#take(bytes)
    this.#buffer.set(bytes, this.#filledBytes)
    this.#filledBytes += bytes.byteLength
  }

  end(): void {
    this.#pad()
    this.#words(')')
  }

  finish(): NarScan {
    this.#makeRoom(Infinity)
    return {
      nar: { sha256: this.#hasher.digest(), sizeBytes: this.#sizeBytes },
      references: [...this.#references.found],
      otherHash: this.#other?.hash.digest('hex'),
    }
  }

  #search(bytes: Buffer): void {
    this.leaked ??= this.#secrets.find(([, secret]) => bytes.includes(secret))?.[0]
  }

  #words(...words: readonly string[]): void {
    for (const word of words) {
      const sizeBytes = Buffer.byteLength(word)
      this.#number(sizeBytes)
      this.#makeRoom(sizeBytes)
      this.#filledBytes += this.#buffer.write(word, this.#filledBytes)
      this.#pad()
    }
  }

  #number(value: number): void {
    this.#makeRoom(8)
    this.#buffer.writeUInt32LE(value % 2 ** 32, this.#filledBytes)
    this.#buffer.writeUInt32LE(Math.floor(value / 2 ** 32), this.#filledBytes + 4)
    this.#filledBytes += 8
  }

  #pad(): void {
    const count = paddingOf(this.#sizeBytes + this.#filledBytes)
    this.#makeRoom(count)
    for (let at = 0; at < count; at++) this.#buffer[this.#filledBytes++] = 0
  }

  #makeRoom(sizeBytes: number): void {
    if (this.#filledBytes + sizeBytes <= BUFFER_BYTES || this.#filledBytes === 0) return
    this.#take(this.#buffer.subarray(0, this.#filledBytes))
    this.#filledBytes = 0
  }

  #take(bytes: Uint8Array): void {
    this.#hasher.update(bytes)
    this.#references.update(bytes)
    if (this.#other?.isArchive === true) this.#other.hash.update(bytes)
    this.#sizeBytes += bytes.byteLength
  }
}
