/** Tracks single objects that a working server refuses to read or delete, such as archived and locked ones. */
import type { Logger } from 'pino'
import { deadline, type Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BucketClient } from './bucket-client.ts'

/** A nonexistent key, requested to check that the server is up and permits the operation. */
const PROBE = { key: 'absent', offsetBytes: 0, lengthBytes: 1 }
const PROBE_MS = 1_000
const RETRY_MS = 30_000

interface FaultDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly objects: BucketClient
}

export class FailedObjectTracker {
  readonly operation: 'read' | 'delete'
  /** Failures by object key, oldest first. `BucketView` removes keys that are no longer listed. */
  readonly failures = new Map<string, { readonly reason: string; readonly atMs: number }>()
  readonly #deps: FaultDeps

  constructor(deps: FaultDeps, operation: 'read' | 'delete') {
    this.#deps = deps
    this.operation = operation
  }

  has(key: string): boolean {
    return this.failures.has(key)
  }

  /** Returns whether the object failed too recently to be retried. */
  isDeferred(key: string): boolean {
    return this.#deps.clock.nowMs() - (this.failures.get(key)?.atMs ?? -Infinity) < RETRY_MS
  }

  /** Records the failure of a request. Returns false instead if the whole bucket fails. */
  async record(key: string, error: unknown, signal: AbortSignal): Promise<boolean> {
    const { clock, log, objects } = this.#deps
    const { operation } = this
    if (!hasCode(error, 'MESH0510', 'MESH0511')) return false
    try {
      using limit = deadline(clock, PROBE_MS, () => new Error('no answer'), signal)
      if (operation === 'delete') await objects.delete(PROBE.key, limit.signal)
      else await objects.read(PROBE, limit.signal)
    } catch {
      return false
    }
    // Prefer `cause`, the server's response: the outer error adds advice that applies only if the whole bucket fails.
    const reason = messageOf((error instanceof Error && error.cause) || error)
    if (!this.failures.delete(key)) log.error({ key, operation, reason }, 'object was skipped')
    this.failures.set(key, { reason, atMs: clock.nowMs() })
    return true
  }
}
