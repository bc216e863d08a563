/**
 * Remembers which blobs of the store are archives of store objects (ADR 69). A record is written only after this node
 * has made or verified the archive, and counts only while the store has its blob. Each record is a small file that
 * begins with its checksum, so a torn or damaged one is a miss, and none is synced.
 */
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { opendir } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { HashedStream } from '../../files/threads/archive-jobs.ts'
import { hasLogin, withoutPassword } from '../../io/net/external-http.ts'
import type { NixObject } from '../../nix/archives/closure.ts'
import { parseNarInfo, printNarInfo, type NarInfo } from '../../nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import type { UpstreamCacheClient } from '../../nix/caches/upstreams.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { DigestHex, sha256, Size } from '../../wire/core/digest.ts'
import { blobOf } from '../../wire/core/tree.ts'
import { COMPRESSOR } from './compressed-archive.ts'

/** Maximum number of records in memory, at about 1 KiB each. */
const CACHED_MAX = 20_000
const ABSENT_MAX = 50_000
/** Records of evicted blobs are removed at the first write, and then after this many, or as many as were left. */
const WRITES_PER_SWEEP_MIN = 1_000
const DIGEST_CHARS = 64

const ArchiveRecord = z.object({
  digest: DigestHex,
  size: Size,
  checksums: z.array(z.uint32()).readonly(),
  /** Set if the object does not shrink. The blob is then its content, and no archive. */
  isIncompressible: z.literal(true).optional(),
  /** The narinfo of an upstream's archive. */
  info: z.string().optional(),
  isPrivate: z.boolean().optional(),
  /** The upstream's keys that had signed it. The records of 0.6 lack them. */
  signers: z.array(z.string()).readonly().optional(),
})
type ArchiveRecord = z.infer<typeof ArchiveRecord>

export interface KeptArchive extends HashedStream {
  readonly compression: string
}

/** An upstream's archive as it came. */
export interface ReceivedArchive extends KeptArchive {
  /** Has no password, and the archive's real hash as `file`. */
  readonly info: NarInfo
  /** Whether the upstream needs a login. */
  readonly isPrivate: boolean
}

interface Deps {
  readonly log: Logger
  readonly tasks: Pick<BackgroundTasks, 'run'>
  readonly store: Pick<FsBlobStore, 'isListed'>
  readonly upstreams: Pick<UpstreamCacheClient, 'keys' | 'isOfCache'>
}

type Loaded = ArchiveRecord & { readonly narInfo: NarInfo | undefined }
type Content = Pick<NixObject, 'entry' | 'nar'>

/** Names the node's own archive of an object. The hash of the NAR would not do, since it is only a builder's claim. */
export const ownArchiveNameOf = ({ entry }: Content): string =>
  sha256(
    entry.kind === 'symlink'
      ? `${COMPRESSOR} symlink ${entry.target}`
      : `${COMPRESSOR} ${entry.kind === 'dir' ? 'dir' : entry.executable} ${entry.digest}`,
  )

export class KeptArchives {
  readonly #deps: Deps
  readonly #directory: string
  readonly #cached = new BoundedMap<string, Loaded>(CACHED_MAX)
  /** Names without a record. Only this process writes records. */
  readonly #absent = new BoundedMap<string, true>(ABSENT_MAX)
  #writesUntilSweep = 0

  constructor(deps: Deps, directory: string) {
    this.#deps = deps
    this.#directory = directory
  }

  /** Returns the archive that this node has compressed. */
  own(object: Content): KeptArchive | 'incompressible' | undefined {
    const record = this.#find(ownArchiveNameOf(object))
    if (record?.isIncompressible) return 'incompressible'
    return record && { ...record, compression: 'zstd' }
  }

  /** Returns the upstream's archive for the hash of a store path. The mesh may have another content for the path. */
  received(hash: string): ReceivedArchive | undefined {
    const record = this.#find(hash)
    if (record?.narInfo === undefined) return undefined
    const { digest, size, checksums, narInfo: info, isPrivate = false } = record
    return { digest, size, checksums, compression: info.compression, info, isPrivate }
  }

  /** Like `received`, if the archive has this content. */
  receivedOf({ path, nar }: Pick<NixObject, 'path' | 'nar'>): ReceivedArchive | undefined {
    const received = this.received(hashPartOfPath(path))
    return received?.info.nar.sha256 === nar.sha256 ? received : undefined
  }

  /** Returns any archive of the object. */
  of(object: NixObject): KeptArchive | undefined {
    const archive = this.receivedOf(object) ?? this.own(object)
    return archive === 'incompressible' ? undefined : archive
  }

  addOwn(object: Content, file: HashedStream): void {
    this.#write(ownArchiveNameOf(object), file)
  }

  addIncompressible(object: Content): void {
    const content = blobOf(object.entry)
    if (content !== undefined)
      this.#write(ownArchiveNameOf(object), { ...content, checksums: [], isIncompressible: true })
  }

  addReceived(info: NarInfo, file: HashedStream): void {
    const text = printNarInfo({
      ...info,
      url: withoutPassword(info.url),
      caches: info.caches?.filter((cache) => !hasLogin(cache)),
      file: { sha256: file.digest, sizeBytes: file.size },
      isKept: true,
    })
    this.#write(hashPartOfPath(info.path), {
      ...file,
      info: text,
      isPrivate: hasLogin(info.url),
      signers: info.signers,
    })
  }

  #find(name: string): Loaded | undefined {
    const record = this.#cached.get(name) ?? this.#load(name)
    return record && this.#deps.store.isListed(record.digest) ? record : undefined
  }

  #load(name: string): Loaded | undefined {
    if (this.#absent.has(name)) return undefined
    const record = this.#read(name)
    if (record === undefined) this.#absent.set(name, true)
    return record && this.#cache(name, record)
  }

  #cache(name: string, record: ArchiveRecord): Loaded {
    const loaded = { ...record, narInfo: this.#trustedInfoOf(record) }
    this.#absent.delete(name)
    this.#cached.setNewest(name, loaded)
    return loaded
  }

  /** An upstream's archive counts only while this node has one of the keys that signed it. */
  #trustedInfoOf({ info: text = '', signers }: ArchiveRecord): NarInfo | undefined {
    const { upstreams } = this.#deps
    const info = parseNarInfo(text)
    if (info === undefined) return undefined
    // 0.6 did not keep the signature of Guix.
    if (signers === undefined && info.signatures.length === 0)
      return upstreams.isOfCache(info.url) ? info : undefined
    const keys = signers ?? upstreams.keys.nixSignersOf(info)
    return upstreams.keys.hasAnyOf(keys) ? { ...info, signers: keys } : undefined
  }

  #read(name: string): ArchiveRecord | undefined {
    const path = join(this.#directory, name)
    // Most lookups miss, and an exception costs more than this call.
    if (!existsSync(path)) return undefined
    try {
      const text = readFileSync(path, 'utf8')
      const json = text.slice(DIGEST_CHARS)
      if (text.startsWith(sha256(name + json))) return ArchiveRecord.parse(JSON.parse(json))
    } catch (error) {
      this.#deps.log.debug({ err: error, path }, 'the record of an archive cannot be read')
    }
    return undefined
  }

  #write(name: string, record: ArchiveRecord): void {
    this.#cache(name, record)
    const json = JSON.stringify(record)
    try {
      mkdirSync(this.#directory, { recursive: true, mode: 0o700 })
      writeFileSync(join(this.#directory, name), sha256(name + json) + json)
    } catch (error) {
      this.#deps.log.warn({ err: error }, 'an archive will be forgotten at the next start')
      return
    }
    if (this.#writesUntilSweep-- > 0) return
    this.#writesUntilSweep = WRITES_PER_SWEEP_MIN
    this.#deps.tasks.run('archive-records', () => this.#sweep())
  }

  async #sweep(): Promise<void> {
    let leftCount = 0
    for await (const { name } of await opendir(this.#directory)) {
      const record = this.#read(name)
      if (record !== undefined && this.#deps.store.isListed(record.digest)) leftCount += 1
      else {
        this.#cached.delete(name)
        rmSync(join(this.#directory, name), { force: true, recursive: true })
      }
    }
    this.#writesUntilSweep = Math.max(WRITES_PER_SWEEP_MIN, leftCount)
  }
}
