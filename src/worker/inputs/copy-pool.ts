/**
 * The pool of writable file copies that overlay trees hard-link to (files/threads/materialize-job.ts). A full or old pool is
 * removed as a whole and recreated; existing trees keep their links.
 */
import { mkdirSync } from 'node:fs'
import type { Clock } from '../../base/clock.ts'
import type { MaterializeResult } from '../../files/threads/materialize-job.ts'

const POOL_FILES_MAX = 500_000
const POOL_BYTES_MAX = 16 * 1024 ** 3
/** Maximum age of a pool. Unlike the store's blobs, the copies are never re-hashed. */
const POOL_MS_MAX = 24 * 60 * 60_000

export interface WritableCopyPoolDeps {
  readonly clock: Clock
  readonly newPath: () => string
  readonly remove: (path: string) => void
}

export class WritableCopyPool {
  readonly #deps: WritableCopyPoolDeps
  #current:
    | { readonly path: string; readonly sinceMs: number; count: number; bytes: number }
    | undefined

  constructor(deps: WritableCopyPoolDeps) {
    this.#deps = deps
  }

  /** Returns the directory for new copies. */
  open(): string {
    const nowMs = this.#deps.clock.nowMs()
    const { sinceMs = nowMs, count = 0, bytes = 0 } = this.#current ?? {}
    if (nowMs - sinceMs >= POOL_MS_MAX || count >= POOL_FILES_MAX || bytes >= POOL_BYTES_MAX)
      this.#clear()
    if (this.#current === undefined) {
      const path = this.#deps.newPath()
      mkdirSync(path, { mode: 0o700 })
      this.#current = { path, sinceMs: nowMs, count: 0, bytes: 0 }
    }
    return this.#current.path
  }

  added({ count, bytes }: MaterializeResult['pooled']): void {
    if (this.#current === undefined) return
    this.#current.count += count
    this.#current.bytes += bytes
  }

  /** Removes the pool if its oldest copies have at least this age. */
  trim(ageMs: number): void {
    if (this.#deps.clock.nowMs() - (this.#current?.sinceMs ?? Infinity) >= ageMs) this.#clear()
  }

  #clear(): void {
    if (this.#current !== undefined) this.#deps.remove(this.#current.path)
    this.#current = undefined
  }
}
