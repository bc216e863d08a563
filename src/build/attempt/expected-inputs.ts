/**
 * Brings what leases take that wait here for a processor, so that their builds begin at once when it is their turn. What
 * cannot be had is met by the attempt itself.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { decodeAction, type Action } from '../../wire/jobs/action.ts'
import { SLOT_VARIABLE } from '../../wire/work/slot-leases.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import type { MaterializedTrees } from '../inputs/materialized.ts'
import type { Runnable } from '../probe/systems.ts'
import type { KnownClosures } from './known-closures.ts'
import { layInputs, obtainInputs, type Obtain } from './inputs.ts'
import { openStoreBuild, placedAction } from './store-build.ts'

/** Leases that are remembered as looked after. */
const BROUGHT_MAX = 256

export interface ExpectedInputsDeps {
  readonly obtain: Obtain
  readonly closures: KnownClosures
  readonly trees: MaterializedTrees
  readonly systems?: readonly Runnable[]
}

export class ExpectedInputs {
  readonly #deps: ExpectedInputsDeps
  readonly #ending = new AbortController()
  readonly #seen = new BoundedMap<string, true>(BROUGHT_MAX)
  readonly #actions = new WeakMap<Lease['action'], Action>()
  #waiting: Lease[] = []
  #working: Promise<void> | undefined

  constructor(deps: ExpectedInputsDeps) {
    this.#deps = deps
  }

  /** All leases that wait now, in the order of their turns; those of earlier calls are forgotten. */
  expect(leases: readonly Lease[]): void {
    if (this.#ending.signal.aborted) return
    this.#waiting = leases.filter(({ attempt }) => !this.#seen.has(attempt))
    if (this.#waiting.length > 0)
      this.#working ??= this.#work().finally(() => {
        this.#working = undefined
      })
  }

  /** The action of a lease is decoded once, while the lease waits or when its turn has come. Throws MESH0210. */
  actionOf({ action: bytes }: Lease): Action {
    const action = this.#actions.get(bytes) ?? decodeAction(bytes)
    this.#actions.set(bytes, action)
    return action
  }

  async #work(): Promise<void> {
    for (let lease = this.#waiting.shift(); lease !== undefined; lease = this.#waiting.shift()) {
      this.#seen.set(lease.attempt, true)
      try {
        await this.#bring(lease)
      } catch {
        // The attempt tries again, and tells why not.
      }
    }
  }

  async #bring(lease: Lease): Promise<void> {
    const action = this.actionOf(lease)
    // A slot's image only selects its environment. Each of its jobs brings its own.
    if (SLOT_VARIABLE in action.env) return
    const { obtain, closures, trees, systems = [] } = this.#deps
    const { signal } = this.#ending
    await obtainInputs(obtain, action, { name: lease.name, hints: lease, signal })
    // Trees that were laid out stay for a while.
    const placed = placedAction(action, await openStoreBuild(closures, action))
    const laid = await layInputs({ trees, systems }, placed, lease.host ?? action.system)
    laid[Symbol.dispose]()
  }

  async stop(): Promise<void> {
    this.#ending.abort(new Error('the node is stopping'))
    this.#waiting = []
    await this.#working
  }
}
