/** A reference-counted LRU cache of directories. Concurrent users of a key share one creation. */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { removeTree } from '../../files/threads/remove-job.ts'

/** A reference that keeps a directory from being evicted until it is disposed. */
export interface CachedDirectoryRef<T> extends Disposable {
  readonly path: string
  readonly value: T
  /** Returns another reference to the same directory. */
  share(): CachedDirectoryRef<T>
}

interface Entry<T> {
  readonly path: string
  readonly made: Promise<T>
  readonly abort: AbortController
  isMade: boolean
  userCount: number
}

export class RefCountedDirectoryCache<T> implements AsyncDisposable {
  readonly #prefix: string
  readonly #keptMax: number
  /** Entries by key, least recently used first. */
  readonly #entries = new Map<string, Entry<T>>()
  readonly #removing = new Set<Promise<unknown>>()
  #count = 0

  /** Entries are named `NAME-1`, `NAME-2`, … in `directory`. Unused ones beyond `keptMax` are evicted. */
  constructor(directory: string, name: string, keptMax: number) {
    this.#prefix = join(directory, name)
    this.#keptMax = keptMax
  }

  /** Returns the directory for `key`. `make` creates it, and is aborted if all callers abort. Failures are not cached. */
  async take(
    key: string,
    make: (path: string, signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ): Promise<CachedDirectoryRef<T>> {
    const entry = this.#entries.get(key) ?? this.#begin(make)
    this.#entries.delete(key)
    this.#entries.set(key, entry)
    using _ = this.#use(entry)
    return this.#held(entry, await raceWithAbort(entry.made, signal))
  }

  /** Removes all unreferenced directories. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#trim(0)
    await Promise.all(this.#removing)
  }

  #use(entry: Entry<T>): Disposable {
    entry.userCount += 1
    const use = new DisposableStack()
    use.defer(() => {
      entry.userCount -= 1
      this.#trim(this.#keptMax)
    })
    return use
  }

  #held(entry: Entry<T>, value: T): CachedDirectoryRef<T> {
    const use = this.#use(entry)
    const share = (): CachedDirectoryRef<T> => this.#held(entry, value)
    return { path: entry.path, value, share, [Symbol.dispose]: () => use[Symbol.dispose]() }
  }

  #begin(make: (path: string, signal: AbortSignal) => Promise<T>): Entry<T> {
    const [path, abort] = [`${this.#prefix}-${(this.#count += 1)}`, new AbortController()]
    const made = mkdir(path, { recursive: true, mode: 0o711 }).then(async () => {
      const value = await make(path, abort.signal)
      entry.isMade = true
      return value
    })
    const entry: Entry<T> = { path, made, abort, isMade: false, userCount: 0 }
    return entry
  }

  #trim(keptMax: number): void {
    for (const [key, entry] of this.#entries)
      if (entry.userCount === 0 && !entry.isMade) this.#remove(key, entry)
    for (const [key, entry] of this.#entries)
      if (entry.userCount === 0 && this.#entries.size > keptMax) this.#remove(key, entry)
  }

  /** Removes an entry in the background. Leftovers are cleaned up at the node's next start. */
  #remove(key: string, { path, made, abort }: Entry<T>): void {
    this.#entries.delete(key)
    abort.abort()
    const removing = Promise.allSettled([made])
      .then(() => Promise.allSettled([removeTree(path)]))
      .finally(() => this.#removing.delete(removing))
    this.#removing.add(removing)
  }
}
