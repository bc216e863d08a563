/**
 * Tracks the checks of a build's compilers on the mesh, without I/O or a clock. One job checks each compiler on a worker.
 * That job uploads the compiler, and a cached result of it shows that the mesh has the compiler already.
 */
import type { Digest } from '../wire/core/digest.ts'

/** If the job takes longer than this, the compiler is presumably still uploading. */
export const CHECK_MS = 1_000

interface Check {
  state: 'unknown' | 'new' | 'uploaded'
  /** When the job was submitted, until it has ended. */
  submittedMs?: number | undefined
}

export class CompilerChecks {
  /** The check of each compiler in the build, by the key of its job. */
  readonly #checks = new Map<Digest, Check>()

  /** Records that a compile needs this compiler. */
  add(key: Digest): void {
    this.#checkOf(key)
  }

  lookedUp(key: Digest, isCached: boolean): void {
    const check = this.#checkOf(key)
    if (check.state === 'unknown') check.state = isCached ? 'uploaded' : 'new'
  }

  submitted(key: Digest, nowMs: number): void {
    this.#checkOf(key).submittedMs = nowMs
  }

  /** Records that a worker has run the job, whatever its result is. */
  ran(key: Digest): void {
    this.#checks.set(key, { state: 'uploaded' })
  }

  /** Records that the mesh could not run the job. */
  failed(key: Digest): void {
    this.#checkOf(key).submittedMs = undefined
  }

  has(state: Check['state']): boolean {
    return this.#checks.values().some((check) => check.state === state)
  }

  isUploading(nowMs: number): boolean {
    return this.#checks.values().some(({ submittedMs = nowMs }) => nowMs - submittedMs > CHECK_MS)
  }

  #checkOf(key: Digest): Check {
    const check = this.#checks.getOrInsertComputed(key, () => ({ state: 'unknown' }))
    return check
  }
}
