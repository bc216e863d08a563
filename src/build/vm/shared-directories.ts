/** Directories that are made once for all who need them at a time, and kept for later ones. */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { orAborted } from '../../base/or-aborted.ts'
import { removeTree } from '../../files/threads/remove-job.ts'

/** The directory stays until this is disposed of. */
export interface Held<T> extends Disposable {
  readonly path: string
  readonly value: T
  /** Holds the same directory once more. */
  share(): Held<T>
}

interface Entry<T> {
  readonly path: string
  readonly made: Promise<T>
  readonly abort: AbortController
  isMade: boolean
  userCount: number
}

export class SharedDirectories<T> implements AsyncDisposable {
  readonly #prefix: string
  readonly #keptMax: number
  /** The one that was taken longest ago comes first. */
  readonly #entries = new Map<string, Entry<T>>()
  readonly #removing = new Set<Promise<unknown>>()
  #count = 0

  /** The directories are `NAME-1`, `NAME-2` and so on, in `directory`. Of more than `keptMax` the unused ones go. */
  constructor(directory: string, name: string, keptMax: number) {
    this.#prefix = join(directory, name)
    this.#keptMax = keptMax
  }

  /** `make` is aborted when nobody waits for it any more. A failure is not remembered. */
  async take(
    key: string,
    make: (path: string, signal: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ): Promise<Held<T>> {
    const entry = this.#entries.get(key) ?? this.#begin(make)
    this.#entries.delete(key)
    this.#entries.set(key, entry)
    using _ = this.#use(entry)
    return this.#held(entry, await orAborted(entry.made, signal))
  }

  /** Removes those that nobody holds. */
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

  #held(entry: Entry<T>, value: T): Held<T> {
    const use = this.#use(entry)
    const share = (): Held<T> => this.#held(entry, value)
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

  /** What cannot be removed now goes at the next start of the node. */
  #remove(key: string, { path, made, abort }: Entry<T>): void {
    this.#entries.delete(key)
    abort.abort()
    const removing = Promise.allSettled([made])
      .then(() => Promise.allSettled([removeTree(path)]))
      .finally(() => this.#removing.delete(removing))
    this.#removing.add(removing)
  }
}
