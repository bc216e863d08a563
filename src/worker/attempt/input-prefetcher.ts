/**
 * Prefetches the inputs of leases that are queued for a CPU, so that their builds start without delay. Errors are left
 * for the attempt to report.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { findSlotTerms, decodeAction, type Action } from '../../wire/jobs/action.ts'
import { isCompile } from '../../wire/jobs/compile-action.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import type { MaterializedTrees } from '../inputs/materialized.ts'
import type { RunnableSystem } from '../probe/systems.ts'
import type { ClosureCache } from './closure-cache.ts'
import { materializeInputs, obtainInputs, type InputDownloader } from './inputs.ts'
import { parseNixAction, actionWithNixPaths } from './nix-build.ts'

/** Maximum number of leases remembered as already prefetched. */
const BROUGHT_MAX = 256

export interface InputPrefetcherDeps {
  readonly obtain: InputDownloader
  readonly closures: ClosureCache
  readonly trees: MaterializedTrees
  readonly systems?: readonly RunnableSystem[]
}

export class InputPrefetcher {
  readonly #deps: InputPrefetcherDeps
  readonly #ending = new AbortController()
  readonly #seen = new BoundedMap<string, true>(BROUGHT_MAX)
  readonly #actions = new WeakMap<Lease['action'], Action>()
  #waiting: Lease[] = []
  #working: Promise<void> | undefined

  constructor(deps: InputPrefetcherDeps) {
    this.#deps = deps
  }

  /** Replaces the prefetch queue with `leases`, given in the order in which they will start. */
  expect(leases: readonly Lease[]): void {
    if (this.#ending.signal.aborted) return
    this.#waiting = leases.filter(({ attempt }) => !this.#seen.has(attempt))
    if (this.#waiting.length > 0)
      this.#working ??= this.#work().finally(() => {
        this.#working = undefined
      })
  }

  /** Decodes the lease's action, with memoization. Throws MESH0210. */
  actionOf({ action: bytes }: Lease): Action {
    const action = this.#actions.getOrInsertComputed(bytes, () => decodeAction(bytes))
    return action
  }

  async #work(): Promise<void> {
    for (let lease = this.#waiting.shift(); lease !== undefined; lease = this.#waiting.shift()) {
      this.#seen.set(lease.attempt, true)
      try {
        await this.#bring(lease)
      } catch {
        // The attempt fetches the inputs again and reports the error.
      }
    }
  }

  async #bring(lease: Lease): Promise<void> {
    const action = this.actionOf(lease)
    // Skip slot leases: their image only selects the environment, and each direct job names its own image.
    if (findSlotTerms(action) !== undefined) return
    const { obtain, closures, trees, systems = [] } = this.#deps
    const { signal } = this.#ending
    await obtainInputs(obtain, action, { name: lease.name, hints: lease, signal })
    // These trees are cheapest when they are assembled from that of the job that frees the CPU.
    if (isCompile(action) || isRemoteAction(action)) return
    // Materialize the inputs and release them at once; the trees stay cached for the attempt.
    const placed = actionWithNixPaths(action, await parseNixAction(closures, action))
    const laid = await materializeInputs({ trees, systems }, placed, lease.host ?? action.system)
    laid[Symbol.dispose]()
  }

  async stop(): Promise<void> {
    this.#ending.abort(new Error('the node is stopping'))
    this.#waiting = []
    await this.#working
  }
}
