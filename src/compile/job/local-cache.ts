/**
 * The per-user local compiler cache, which holds results and auxiliary data such as digests and timings. Each entry is
 * a file with a checksum. Safe for concurrent processes; any disk error is a cache miss.
 */
import {
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  unlinkSync,
  utimesSync,
  writevSync,
} from 'node:fs'
import { readdir, rm, stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { crc32 } from 'node:zlib'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { randomFraction, type Random } from '../../base/random.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { openFile } from '../../io/fs/file-io.ts'
import { FileFacts } from './file-facts.ts'

type Kind = 'result' | 'record' | 'answer' | 'facts' | 'stamp' | 'time'

const CHECKSUM_BYTES = 4
/** Disk block size, to which file sizes are rounded up. */
const BLOCK_BYTES = 4096
/** On average, a sweep runs each time this fraction of the size limit has been written. */
const SWEEP_SHARE = 1 / 20
/** A sweep shrinks the cache to this fraction of its limit, leaving headroom until the next sweep. */
const KEPT_SHARE = 0.85
const OPEN_DIRECTORIES_MAX = 16

const factsByCache = new BoundedMap<string, FileFacts>(OPEN_DIRECTORIES_MAX)

export class LocalCache {
  readonly #deps: { readonly clock: Clock; readonly random: Random }
  readonly #directory: string
  readonly #bytesMax: number
  #facts: FileFacts | undefined

  constructor(
    deps: { readonly clock: Clock; readonly random: Random },
    { directory, bytesMax }: { readonly directory: string; readonly bytesMax: number },
  ) {
    this.#deps = deps
    this.#directory = join(directory, 'v1')
    this.#bytesMax = bytesMax
  }

  /** Shared by all users of this cache in the process. */
  get facts(): FileFacts {
    return (this.#facts ??= this.#sharedFacts())
  }

  #sharedFacts(): FileFacts {
    const key = `${this.#bytesMax} ${this.#directory}`
    const facts = factsByCache.get(key) ?? new FileFacts(this)
    factsByCache.setNewest(key, facts)
    return facts
  }

  get(kind: Kind, key: Digest): Buffer | undefined {
    if (this.#bytesMax === 0) return undefined
    const path = this.#pathOf(kind, key)
    try {
      const bytes = readFileSync(path)
      const body = bytes.subarray(CHECKSUM_BYTES)
      if (bytes.readUInt32LE(0) !== crc32(body, crc32(key))) return undefined
      const nowSeconds = this.#deps.clock.wallMs() / 1000
      utimesSync(path, nowSeconds, nowSeconds)
      return body
    } catch {
      return undefined
    }
  }

  set(kind: Kind, key: Digest, ...body: readonly Buffer[]): void {
    const sizeBytes = body.reduce((sum, piece) => sum + piece.byteLength, 0)
    if (sizeBytes >= this.#bytesMax * (1 - KEPT_SHARE)) return
    const { random } = this.#deps
    const path = this.#pathOf(kind, key)
    const checksum = Buffer.alloc(CHECKSUM_BYTES)
    checksum.writeUInt32LE(body.reduce((sum, piece) => crc32(piece, sum), crc32(key)))
    try {
      // ext4 flushes a file that replaces another one by rename or truncation, which takes longer than a cache hit.
      if (existsSync(path)) unlinkSync(path)
      else mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
      using file = openFile(path, 'wx')
      writevSync(file.fd, [checksum, ...body])
    } catch {
      // The disk is full or read-only, or another process writes the entry. A partial entry fails its checksum.
    }
    if (randomFraction(random) * this.#bytesMax * SWEEP_SHARE < sizeBytes + BLOCK_BYTES)
      void this.sweep().catch(() => undefined)
  }

  /** Evicts the least recently used entries if the cache is nearly full. */
  async sweep(): Promise<void> {
    const entries = await this.#entries()
    let bytes = entries.reduce((sum, entry) => sum + entry.bytes, 0)
    for (const entry of entries.toSorted((a, b) => a.usedAtMs - b.usedAtMs)) {
      if (bytes <= this.#bytesMax * KEPT_SHARE) return
      await rm(entry.path, { force: true })
      bytes -= entry.bytes
    }
  }

  async usage(): Promise<{ readonly bytes: number; readonly bytesMax: number }> {
    const bytes = (await this.#entries()).reduce((sum, entry) => sum + entry.bytes, 0)
    return { bytes, bytesMax: this.#bytesMax }
  }

  clear(): void {
    rmSync(this.#directory, { recursive: true, force: true })
  }

  async #entries(): Promise<{ path: string; bytes: number; usedAtMs: number }[]> {
    const entries = []
    for (const name of await readdir(this.#directory, { recursive: true }).catch(() => [])) {
      const path = join(this.#directory, name)
      const found = await stat(path).catch(() => undefined)
      if (found?.isFile() !== true) continue
      const bytes = Math.ceil(found.size / BLOCK_BYTES) * BLOCK_BYTES
      entries.push({ path, bytes, usedAtMs: found.mtimeMs })
    }
    return entries
  }

  #pathOf(kind: Kind, key: Digest): string {
    return `${this.#directory}/${key.slice(0, 2)}/${key.slice(2)}.${kind}`
  }
}
