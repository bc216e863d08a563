/**
 * Takes all that Nix and Guix need to know about a file tree from one walk in the order of its NAR: the archive's hash and
 * size, its references, a declared hash, and whether it contains a secret. The archive itself is never stored.
 */
import { createHash, type Hash } from 'node:crypto'
import { Hasher, type Digest } from '../wire/core/digest.ts'
import { encodeNarNumber, encodeNarString, NAR_WORDS, narPaddingAfter } from './nar-writer.ts'
import { CandidateHashSet, ReferenceScanner } from './nix-references.ts'

/** The archive's small parts are collected, since each call of a hash has a fixed cost. */
const BUFFER_BYTES = 64 * 1024
/** A shorter secret, such as a user name, occurs in innocent files. */
const SECRET_BYTES_MIN = 8

export interface NarScanRequest {
  /** The hash parts of the Nix store paths that may be referenced. */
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
    this.#add(NAR_WORDS.head)
  }

  get hasSecrets(): boolean {
    return this.#secrets.length > 0
  }

  directory(): void {
    this.#add(NAR_WORDS.directory)
  }

  entry(name: string): void {
    if (this.hasSecrets) this.#search(Buffer.from(name))
    this.#add(NAR_WORDS.entry, encodeNarString(name), NAR_WORDS.node)
  }

  link(target: string): void {
    if (this.hasSecrets) this.#search(Buffer.from(target))
    this.#add(NAR_WORDS.link, encodeNarString(target))
  }

  file(sizeBytes: number, isExecutable: boolean): void {
    this.#add(isExecutable ? NAR_WORDS.executable : NAR_WORDS.file, encodeNarNumber(sizeBytes))
    if (this.hasSecrets) this.#tail = Buffer.alloc(0)
  }

  /** Consumes the next piece of the current file without retaining it. */
  contents(bytes: Uint8Array): void {
    if (this.#other?.isArchive === false) this.#other.hash.update(bytes)
    if (this.hasSecrets) {
      this.#tail = Buffer.concat([this.#tail.subarray(-this.#overlapBytes), bytes])
      this.#search(this.#tail)
    }
    this.#add(bytes)
  }

  end(): void {
    this.#add(narPaddingAfter(this.#sizeBytes + this.#filledBytes), NAR_WORDS.end)
  }

  finish(): NarScan {
    this.#flush()
    return {
      nar: { sha256: this.#hasher.digest(), sizeBytes: this.#sizeBytes },
      references: [...this.#references.found],
      otherHash: this.#other?.hash.digest('hex'),
    }
  }

  #search(bytes: Buffer): void {
    this.leaked ??= this.#secrets.find(([, secret]) => bytes.includes(secret))?.[0]
  }

  #add(...pieces: readonly Uint8Array[]): void {
    for (const bytes of pieces) {
      if (this.#filledBytes + bytes.byteLength > BUFFER_BYTES) this.#flush()
      if (bytes.byteLength > BUFFER_BYTES) this.#take(bytes)
      else {
        this.#buffer.set(bytes, this.#filledBytes)
        this.#filledBytes += bytes.byteLength
      }
    }
  }

  #flush(): void {
    if (this.#filledBytes > 0) this.#take(this.#buffer.subarray(0, this.#filledBytes))
    this.#filledBytes = 0
  }

  #take(bytes: Uint8Array): void {
    this.#hasher.update(bytes)
    this.#references.update(bytes)
    if (this.#other?.isArchive === true) this.#other.hash.update(bytes)
    this.#sizeBytes += bytes.byteLength
  }
}
