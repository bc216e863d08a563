/**
 * Remembers the digests of the files in large registered store paths, so that a submission reads only the paths that are
 * new to it. A record is named by the hash of its NAR, and is written only after that hash was verified.
 */
import {
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import type { FileIdentity } from '../../files/ingest.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { NarHashAndSize } from '../../nix/archives/nar.ts'
import { DigestHex, isDigest, sha256, Size, type Digest } from '../../wire/core/digest.ts'
import { EntryJson, type Entry } from '../../wire/core/tree.ts'

/** A smaller path is hashed in a few milliseconds. */
const NAR_BYTES_MIN = 1024 * 1024
/** The records of about two million files. Beyond it, the least recently used ones are deleted. */
const TOTAL_BYTES_MAX = 256 * 1024 * 1024
const RECORD_BYTES_MIN = 4096
const CHECKSUM_CHARS = 64

export interface KnownContent {
  readonly entry: Entry
  readonly nar: NarHashAndSize
  readonly files: ReadonlyMap<FileIdentity, Digest>
}

const Stored = z.object({
  entry: EntryJson,
  nar: z.object({ sha256: DigestHex, sizeBytes: Size }),
  files: z.array(z.tuple([z.string(), DigestHex])),
})

/** A cache that cannot be read or written only costs time, so no method throws. */
export class KnownContents {
  readonly #clock: Clock
  readonly #directory: string
  #isTrimmed = false

  constructor(clock: Clock, directory: string) {
    this.#clock = clock
    this.#directory = directory
  }

  find(narSha256: string): KnownContent | undefined {
    if (!isDigest(narSha256)) return undefined
    const path = join(this.#directory, narSha256)
    try {
      const text = readFileSync(path, 'utf8')
      const body = text.slice(CHECKSUM_CHARS)
      if (!text.startsWith(sha256(body))) return undefined
      const { entry, nar, files } = Stored.parse(JSON.parse(body))
      const seconds = this.#clock.wallMs() / 1000
      ifAccessible(() => utimesSync(path, seconds, seconds), 'EROFS', 'EPERM')
      return nar.sha256 === narSha256 ? { entry, nar, files: new Map(files) } : undefined
    } catch {
      return undefined
    }
  }

  keep({ entry, nar, files }: KnownContent): void {
    if (nar.sizeBytes < NAR_BYTES_MIN) return
    const body = JSON.stringify({ entry, nar, files: [...files] })
    const draft = join(this.#directory, `${nar.sha256}.${process.pid}`)
    try {
      mkdirSync(this.#directory, { recursive: true, mode: 0o700 })
      this.#trimOnce()
      writeFileSync(draft, sha256(body) + body)
      renameSync(draft, join(this.#directory, nar.sha256))
    } catch {
      ifAccessible(() => rmSync(draft, { force: true }))
    }
  }

  #trimOnce(): void {
    if (this.#isTrimmed) return
    this.#isTrimmed = true
    const records = readdirSync(this.#directory).flatMap((name) => {
      const path = join(this.#directory, name)
      const stat = statSync(path, { throwIfNoEntry: false })
      return stat === undefined ? [] : [{ path, stat }]
    })
    let totalBytes = 0
    for (const { path, stat } of records.toSorted((a, b) => b.stat.mtimeMs - a.stat.mtimeMs))
      if ((totalBytes += Math.max(stat.size, RECORD_BYTES_MIN)) > TOTAL_BYTES_MAX)
        rmSync(path, { force: true })
  }
}
