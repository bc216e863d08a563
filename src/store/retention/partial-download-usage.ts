/** Accounts for the disk space of partial downloads, whose files are managed in store/partial. */
import { lstatSync } from 'node:fs'
import { join } from 'node:path'
import type { Digest } from '../../wire/core/digest.ts'
import type { StoreStats } from '../blob-store.ts'
import { readdirOrEmpty } from '../fs/layout.ts'

const BLOCK_BYTES = 512
const DATA = '.data'

export class PartialDownloadUsage {
  readonly #directory: string
  /** Size by file name, as last measured. */
  #bytes = new Map<string, number>()
  /** Files being downloaded, with their sizes when the reservation began. */
  readonly #reserved = new Map<string, number>()

  constructor(options: { readonly directory: string }) {
    this.#directory = options.directory
  }

  /** Bytes of partial downloads that no disk reservation covers. */
  get unreservedBytes(): number {
    let sum = 0
    for (const [name, bytes] of this.#bytes) sum += this.#reserved.get(name) ?? bytes
    return sum
  }

  /** Bytes that are on the disk although a reservation still counts them, in downloads and in temporary files. */
  async writtenBytes(temporary: string): Promise<number> {
    let sum = 0
    for (const [name, heldBytes] of this.#reserved)
      sum += Math.max(0, (this.#bytes.get(name) ?? 0) - heldBytes)
    for (const name of await readdirOrEmpty(temporary)) {
      const stat = lstatSync(join(temporary, name), { throwIfNoEntry: false })
      if (stat?.isFile() === true) sum += stat.blocks * BLOCK_BYTES
    }
    return sum
  }

  /** Freezes a file's counted size until disposed, so that bytes covered by a reservation do not count twice. */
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
    const names = await readdirOrEmpty(this.#directory)
    this.#bytes = new Map()
    for (const name of names) this.#measureOne(name)
    const count = [...this.#bytes.keys()].filter((name) => name.endsWith(DATA)).length
    return { count, bytes: this.#bytes.values().reduce((sum, bytes) => sum + bytes, 0) }
  }

  /** Counts allocated blocks, since partial files are sparse. */
  #measureOne(name: string): void {
    const stat = lstatSync(join(this.#directory, name), { throwIfNoEntry: false })
    if (stat === undefined) this.#bytes.delete(name)
    else this.#bytes.set(name, stat.blocks * BLOCK_BYTES)
  }
}
