/**
 * Keeps a store path's content when the closure that its decision names is evicted or incomplete. The path's files are
 * often still part of other closures, so the root fetches them, and gives the path a closure of its own.
 */
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { Clock } from '../../../base/clock.ts'
import { hasCode } from '../../../base/errors.ts'
import { withTimeoutFallback } from '../../../base/timeout-fallback.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { decidedContentOf, isDecidedAs, objectIn } from '../../../nix/paths/content-id.ts'
import { hashPartOfPath } from '../../../nix/encoding/store-path.ts'
import type { PathDecision } from '../../../wire/jobs/path-decisions.ts'
import type { PathDecisionTable } from './decision-table.ts'

export const RESTORES_AT_ONCE = 16
/** Lookups start no restore while this many run. */
const RESTORES_MAX = 256
/** How long a lookup waits. A restore that takes longer goes on, and serves the next lookup. */
const LOOKUP_MS = 10_000
/** How long lookups take a path for lost without a new search, since Nix asks several times. */
const LOST_MS = 5_000
const LOST_PATHS_MAX = 10_000

interface Deps {
  readonly clock: Clock
  readonly table: PathDecisionTable
  readonly nixObjects: Pick<NixObjects, 'read' | 'storeAlone'>
  readonly signal: AbortSignal
}

export class PathRestorer {
  readonly #deps: Deps
  readonly #running = new Map<string, Promise<boolean>>()
  readonly #lostAtMs = new BoundedMap<string, number>(LOST_PATHS_MAX)

  constructor(deps: Deps) {
    this.#deps = deps
  }

  /** Restores the paths that a node has failed to fetch. Returns the hash parts of those that it can fetch now. */
  async forLookup(hashes: readonly string[]): Promise<ReadonlySet<string>> {
    const { clock, table } = this.#deps
    const lookup = await table.load(hashes)
    const restored = new Set<string>()
    const restoring = mapLimited(hashes, RESTORES_AT_ONCE, async (hash) => {
      const decision = lookup(hash)
      if (decision === undefined || decision.isDropped === true) return
      if (clock.nowMs() - (this.#lostAtMs.get(hash) ?? -Infinity) < LOST_MS) return
      if (this.#running.size >= RESTORES_MAX && !this.#running.has(hash)) return
      // Any failure, such as a full store, is a miss for a lookup.
      if (await this.restore(decision).catch(() => false)) restored.add(hash)
      else this.#lostAtMs.setNewest(hash, clock.nowMs())
    })
    await withTimeoutFallback(clock, restoring, { limitMs: LOOKUP_MS, late: [] })
    return new Set(restored)
  }

  /** Returns false if no connected node has the files. Throws MESH0503. */
  restore(decision: PathDecision): Promise<boolean> {
    const hash = hashPartOfPath(decision.path)
    const running =
      this.#running.get(hash) ?? this.#restore(decision).finally(() => this.#running.delete(hash))
    this.#running.set(hash, running)
    return running
  }

  async #restore(decision: PathDecision): Promise<boolean> {
    const { table, nixObjects, signal } = this.#deps
    const { path, closure: lost } = decision
    const object = objectIn(decision) ?? (await nixObjects.read(lost, signal))?.get(path)
    if (object === undefined || !isDecidedAs(decision, object)) return false
    try {
      const closure = await nixObjects.storeAlone(object, signal)
      const hash = hashPartOfPath(path)
      // The path may have been dropped or replaced meanwhile.
      const now = (await table.load([hash]))(hash)
      if (now === undefined || now.isDropped === true || !isDecidedAs(now, object)) return false
      if (now.closure.digest === lost.digest && closure.digest !== lost.digest)
        await table.write([{ ...now, ...decidedContentOf(object), closure }])
      return true
    } catch (error) {
      if (hasCode(error, 'MESH0501')) return false
      throw error
    }
  }
}
