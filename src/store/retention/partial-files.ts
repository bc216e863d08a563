/** How much the blobs in the making take, as far as the store must know: their files are somebody else's. */
import { lstatSync } from 'node:fs'
import { join } from 'node:path'
import type { Digest } from '../../wire/core/digest.ts'
import type { StoreStats } from '../blob-store.ts'
import { namesIn } from '../fs/layout.ts'

const BLOCK_BYTES = 512
const DATA = '.data'

export class PartialFiles {
  readonly #directory: string
  /** By the names of the files, as of the last measurement. */
  #bytes = new Map<string, number>()
  /** Files of blobs that are being fetched, with the bytes that they had before. */
  readonly #reserved = new Map<string, number>()

  constructor(options: { readonly directory: string }) {
    this.#directory = options.directory
  }

  /** The bytes of these files that no reservation covers. */
  get unreservedBytes(): number {
    let sum = 0
    for (const [name, bytes] of this.#bytes) sum += this.#reserved.get(name) ?? bytes
    return sum
  }

  /** Room for the rest of the blob is reserved until this is disposed of: what comes meanwhile must not count twice. */
  cover(digest: Digest): Disposable & { readonly heldBytes: number } {
    const name = `${digest}${DATA}`
    this.#measureOne(name)
    const heldBytes = this.#bytes.get(name) ?? 0
    this.#reserved.set(name, heldBytes)
    return {
      heldBytes,
      [Symbol.dispose]: () => {
        this.#reserved.delete(name)
        this.#measureOne(name)
      },
    }
  }

  async measure(): Promise<StoreStats> {
    const names = await namesIn(this.#directory)
    this.#bytes = new Map()
    for (const name of names) this.#measureOne(name)
    const count = [...this.#bytes.keys()].filter((name) => name.endsWith(DATA)).length
    return { count, bytes: this.#bytes.values().reduce((sum, bytes) => sum + bytes, 0) }
  }

  /** Partial files have holes, so their blocks count and not their length. */
  #measureOne(name: string): void {
    const stat = lstatSync(join(this.#directory, name), { throwIfNoEntry: false })
    if (stat === undefined) this.#bytes.delete(name)
    else this.#bytes.set(name, stat.blocks * BLOCK_BYTES)
  }
}
