/**
 * Bounds every wait of one build for the mesh. It limits silence and never the time of a job. After an outage nothing
 * waits until the mesh has answered again. Time is counted in ticks, so a suspended machine wakes with its limits unused.
 */
import { deadline, type Clock, type Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import type { Status } from '../../wire/api/api.ts'

const TICK_MS = 1_000
const PROBE_MS = 2_000
/** The shortest time for which a build skips the mesh after an error. */
const PAUSE_MS = 5_000
/** The same after a stall, whose end no probe can show. */
const STALL_PAUSE_MS = 5 * 60_000

export interface WaitLimits {
  readonly nodeMs: number
  readonly rootMs: number
  /** For a mesh that answers, but neither works for the build nor is busy with others. */
  readonly stallMs: number
}

/** A node answers within 5 s without its root, and a fail-over takes up to 15 s. */
export const WAIT_LIMITS: WaitLimits = { nodeMs: 10_000, rootMs: 20_000, stallMs: 60_000 }
/** Without a fallback, the end of a wait fails the build. */
export const STRICT_WAIT_LIMITS: WaitLimits = { nodeMs: 120_000, rootMs: 120_000, stallMs: 600_000 }

type Reachability = Pick<Status, 'root' | 'parents' | 'cpus'>

export const noRoot = (): MeshError => new MeshError('MESH0120', 'the root cannot be reached')

/** A node that has lost its parents reports itself as the root, which helps only if it has workers. */
export const hasCoordinator = ({ root, parents, cpus }: Reachability): boolean =>
  root.connected &&
  (parents.length === 0 || parents.some(({ connected }) => connected) || cpus.total > 0)

interface Deps {
  readonly clock: Clock
  readonly probe: (signal: AbortSignal) => Promise<Reachability>
  /** Whether the mesh runs or transfers something for the build, or lets it wait for its turn. */
  readonly isWorking: () => boolean
  readonly onChange: (isDown: boolean) => void
}

export class MeshWatchdog implements Disposable {
  readonly #deps: Deps
  readonly #limits: WaitLimits
  readonly #waits = new Set<AbortController>()
  readonly #lifetime = new AbortController()
  #silence = { nodeMs: 0, rootMs: 0, stallMs: 0 }
  #outage: { readonly error: unknown; pauseMs: number } | undefined
  #isProbing = false
  #timer: Timer

  constructor(deps: Deps, limits: WaitLimits) {
    this.#deps = deps
    this.#limits = limits
    this.#timer = deps.clock.setTimer(TICK_MS, () => this.#tick())
  }

  /** Whether a probe is overdue, so that local CPUs should not wait for the limit. */
  get isSilent(): boolean {
    return this.#silence.rootMs > PROBE_MS
  }

  /** Runs work that depends on the mesh. Rejects during an outage or when `stop` aborts, even if the work never settles. */
  async guard<T>(work: (signal: AbortSignal) => Promise<T>, stop?: AbortSignal): Promise<T> {
    stop?.throwIfAborted()
    if (this.#outage !== undefined) throw this.#outage.error
    const wait = new AbortController()
    const onStop = (): void => wait.abort(stop?.reason)
    stop?.addEventListener('abort', onStop)
    this.#waits.add(wait)
    try {
      const result = await raceWithAbort(work(wait.signal), wait.signal)
      this.progressed()
      return result
    } finally {
      this.#waits.delete(wait)
      stop?.removeEventListener('abort', onStop)
    }
  }

  progressed(): void {
    this.#silence = { nodeMs: 0, rootMs: 0, stallMs: 0 }
  }

  /** Starts an outage for new work. Work that is under way may still succeed. */
  reportOutage(error: unknown, pauseMs = PAUSE_MS): void {
    if (this.#outage !== undefined) return
    this.#outage = { error, pauseMs }
    this.#deps.onChange(true)
  }

  #tick(): void {
    this.#timer = this.#deps.clock.setTimer(TICK_MS, () => this.#tick())
    const outage = this.#outage
    if (outage !== undefined && (outage.pauseMs -= TICK_MS) <= 0) void this.#probe()
    if (this.#waits.size === 0) return
    const silence = this.#silence
    const { nodeMs, rootMs, stallMs } = this.#limits
    silence.nodeMs += TICK_MS
    silence.rootMs += TICK_MS
    silence.stallMs = this.#deps.isWorking() ? 0 : silence.stallMs + TICK_MS
    if (silence.nodeMs >= nodeMs)
      this.#giveUp(new MeshError('MESH0101', `the node has not answered for ${nodeMs / 1000} s`))
    else if (silence.rootMs >= rootMs) this.#giveUp(noRoot())
    else if (silence.stallMs >= stallMs) {
      const text = `the mesh has run no job of this build for ${stallMs / 1000} s; see mesh status`
      this.#giveUp(new MeshError('MESH0302', text), STALL_PAUSE_MS)
    } else if (silence.nodeMs >= PROBE_MS) void this.#probe()
  }

  #giveUp(error: MeshError, pauseMs?: number): void {
    this.reportOutage(error, pauseMs)
    for (const wait of this.#waits) wait.abort(this.#outage?.error)
    this.#silence.stallMs = 0
  }

  async #probe(): Promise<void> {
    if (this.#isProbing) return
    this.#isProbing = true
    const { clock, probe, onChange } = this.#deps
    using limit = deadline(clock, this.#limits.nodeMs, noRoot, this.#lifetime.signal)
    const status = await raceWithAbort(probe(limit.signal), limit.signal).catch(() => undefined)
    this.#isProbing = false
    if (status === undefined) return
    this.#silence.nodeMs = 0
    if (!hasCoordinator(status)) return
    this.#silence.rootMs = 0
    if (this.#outage === undefined || this.#outage.pauseMs > 0) return
    this.#outage = undefined
    onChange(false)
  }

  [Symbol.dispose](): void {
    this.#timer.cancel()
    this.#lifetime.abort()
  }
}
