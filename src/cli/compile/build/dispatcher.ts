/**
 * Chooses between the mesh and an idle CPU of this machine for each cache miss of one build, and holds back what neither
 * has room for. No compile has a time limit here: a mesh that is busy is waited for.
 */
import type { LocalCpus } from './local-cpus.ts'

/** Jobs at the mesh at once: enough that no worker waits for the next, and that cache hits come in large batches. */
const WINDOW_MIN = 64
const WINDOW_PER_CPU = 3

export type Placement<T> =
  | { readonly where: 'mesh'; readonly result: T }
  | { readonly where: 'here'; readonly cpu: Disposable }

interface Ticket<T> extends PromiseWithResolvers<Placement<T>> {
  readonly send: () => Promise<T>
}

export interface MeshState {
  /** Undefined until the mesh has told it. */
  readonly cpus: number | undefined
  /** The most CPUs of this machine that may take part now. */
  readonly idleCpusMax: number
  /** The workers are busy with other builds. */
  readonly isCrowded: boolean
}

export class Dispatcher<T> {
  readonly #cpus: LocalCpus
  readonly #state: () => MeshState
  readonly #onAbandoned: () => void
  readonly #waiting = new Set<Ticket<T>>()
  /** Sent, and still waited for. */
  readonly #sent = new Set<Ticket<T>>()

  /** `onAbandoned` is called when the last compile that waits for the mesh is interrupted. */
  constructor(cpus: LocalCpus, state: () => MeshState, onAbandoned: () => void) {
    this.#cpus = cpus
    this.#state = state
    this.#onAbandoned = onAbandoned
  }

  async place(send: () => Promise<T>, signal: AbortSignal): Promise<Placement<T>> {
    signal.throwIfAborted()
    const ticket = { send, ...Promise.withResolvers<Placement<T>>() }
    const leave = (): void => {
      const wasHere = this.#waiting.delete(ticket) || this.#sent.delete(ticket)
      ticket.reject(signal.reason)
      if (wasHere && this.#sent.size + this.#waiting.size === 0) this.#onAbandoned()
    }
    signal.addEventListener('abort', leave, { once: true })
    this.#waiting.add(ticket)
    this.dispatch()
    try {
      return await ticket.promise
    } finally {
      signal.removeEventListener('abort', leave)
    }
  }

  /** To be called whenever the mesh or this machine may have more room. */
  dispatch(): void {
    const { cpus = Infinity, idleCpusMax, isCrowded } = this.#state()
    const window = Math.max(WINDOW_MIN, Number.isFinite(cpus) ? cpus * WINDOW_PER_CPU : 0)
    for (const ticket of this.#waiting) {
      const isMeshFull = isCrowded || this.#sent.size >= cpus
      if (!(isMeshFull && this.#takeHere(ticket, idleCpusMax))) {
        if (this.#sent.size >= window) return
        this.#send(ticket)
      }
      this.#waiting.delete(ticket)
    }
    if (!isCrowded) return
    for (const ticket of [...this.#sent].toReversed()) {
      if (!this.#takeHere(ticket, idleCpusMax)) return
      this.#sent.delete(ticket)
    }
  }

  #takeHere(ticket: Ticket<T>, idleCpusMax: number): boolean {
    const cpu = this.#cpus.acquireIdle(idleCpusMax)
    if (cpu === undefined) return false
    const release = (): void => {
      cpu[Symbol.dispose]()
      this.dispatch()
    }
    ticket.resolve({ where: 'here', cpu: { [Symbol.dispose]: release } })
    return true
  }

  #send(ticket: Ticket<T>): void {
    this.#sent.add(ticket)
    void ticket
      .send()
      .then((result) => ticket.resolve({ where: 'mesh', result }), ticket.reject)
      .finally(() => {
        this.#sent.delete(ticket)
        this.dispatch()
      })
  }
}
