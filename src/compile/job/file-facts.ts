/**
 * Keeps what was computed from files, such as their digests, for later processes. A fact holds for one identity of its
 * file: device, inode, size and both times, where those can be trusted. The facts of one kind and one directory are one entry of the local cache.
 */
import * as z from 'zod'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { FactCache, FileNode } from '../inputs/file-index.ts'

/** The oldest facts of a directory are dropped beyond this. */
const NAMES_MAX = 4_096
/** Beyond either limit, new facts are written before the build ends, and the memory is freed. */
const HELD = { bytesMax: 32 * 1024 * 1024, newCountMax: 20_000 }

interface Entries {
  get(kind: 'facts', key: Digest): Buffer | undefined
  set(kind: 'facts', key: Digest, body: Buffer): void
}

type Fact = readonly [identity: string, value: unknown]
/** The entry's checksum vouches for its form. */
const Entry = z.custom<[name: string, fact: Fact][]>(Array.isArray)

const identityOf = (file: FileNode): string =>
  `${file.device} ${file.inode} ${file.size} ${file.changedAtMs} ${file.modifiedAtMs} ${file.timeScope}`

const isIdentified = ({ isRacy, timeScope }: FileNode): boolean =>
  !isRacy && timeScope !== undefined

export class FileFacts implements FactCache {
  readonly #cache: Entries
  /** By kind and directory. */
  readonly #directories = new Map<string, Map<string, Fact>>()
  readonly #changed = new Set<string>()
  #bytes = 0
  #newCount = 0

  constructor(cache: Entries) {
    this.#cache = cache
  }

  get(kind: string, file: FileNode): unknown {
    if (!isIdentified(file)) return undefined
    const [identity, value] = this.#factsIn(`${kind} ${file.parent.path}`).get(file.name) ?? []
    return identity === identityOf(file) ? value : undefined
  }

  /** A file that has just changed could change again within the same timestamp, so its facts are not kept. */
  set(kind: string, file: FileNode, value: unknown): void {
    if (!isIdentified(file)) return
    const place = `${kind} ${file.parent.path}`
    const facts = this.#factsIn(place)
    facts.delete(file.name)
    facts.set(file.name, [identityOf(file), value])
    this.#changed.add(place)
    this.#newCount += 1
  }

  /** Writes the new facts. Of two concurrent processes, one may lose some, which only costs time. */
  flush(): void {
    for (const place of this.#changed) {
      const entry = [...(this.#directories.get(place) ?? [])].slice(-NAMES_MAX)
      this.#cache.set('facts', keyOf(place), Buffer.from(JSON.stringify(entry)))
    }
    this.#changed.clear()
    this.#directories.clear()
    this.#bytes = this.#newCount = 0
  }

  #factsIn(place: string): Map<string, Fact> {
    let facts = this.#directories.get(place)
    if (facts === undefined) {
      if (this.#bytes > HELD.bytesMax || this.#newCount > HELD.newCountMax) this.flush()
      const text = this.#cache.get('facts', keyOf(place))?.toString() ?? '[]'
      this.#bytes += text.length
      this.#directories.set(place, (facts = new Map(Entry.parse(JSON.parse(text)))))
    }
    return facts
  }
}

const keyOf = (place: string): Digest => sha256(`facts 2 ${place}`)
