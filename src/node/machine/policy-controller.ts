/**
 * Applies a worker's policy: samples the machine if the policy needs it, and reports the resources available to builds.
 * A manual `mesh slots` override takes precedence until it expires or is cleared.
 */
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import type { SharingPolicyWire } from '../../wire/machines/policy.ts'
import {
  INITIAL_POLICY_STATE,
  evaluateWorkerPolicy,
  type WorkerPolicyDecision,
  type MachineResources,
  type CpuOverride,
  type PolicySettings,
  type WorkerPolicyState,
} from '../config/policy.ts'
import { EMPTY_LOAD_SAMPLE, type MachineLoadSample } from '../config/machine-load-sample.ts'
import type { ReadSensors } from './sensors/sensors.ts'
import {
  localTime,
  nextWindowChangeMs,
  windowAt,
  WEEKDAYS,
  type LocalTimeConverter,
} from '../../base/week-hours.ts'

/** Sampling interval, short enough for builds to release CPUs within two seconds of a user's return. */
export const SAMPLE_MS = 1500
const DAY_MS = 24 * 3600 * 1000
const REASON_CHARS_MAX = 512

export interface PolicyControllerDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly read: ReadSensors
  /** Returns the maximum resources for builds. Called on each evaluation, since they can change. */
  readonly machine: () => MachineResources
  readonly localTimeOf?: LocalTimeConverter
  /** Called when the resources for builds, or the reason for them, change. */
  readonly onChange: () => void
}

export class PolicyController implements Disposable {
  readonly #deps: PolicyControllerDeps
  readonly #localTimeOf: LocalTimeConverter
  #settings: PolicySettings
  #state: WorkerPolicyState = INITIAL_POLICY_STATE
  #reading: MachineLoadSample = EMPTY_LOAD_SAMPLE
  #decision: WorkerPolicyDecision
  #override: CpuOverride | undefined
  #timer: Timer | undefined
  #isOver = false
  #missing = ''
  /** The current time window and the time of the next window change, if any. */
  #edge: { readonly window: number | undefined; readonly atWallMs: number | undefined } | undefined

  constructor(deps: PolicyControllerDeps, settings: PolicySettings) {
    this.#deps = deps
    this.#localTimeOf = deps.localTimeOf ?? localTime
    this.#settings = settings
    // With no load sample yet, load-based policies start at their minimum.
    this.#decision = this.#step()
  }

  /** Starts sampling, and resolves after the first sample. */
  async start(): Promise<void> {
    await this.#sample()
  }

  [Symbol.dispose](): void {
    this.#isOver = true
    this.#timer?.cancel()
  }

  get decision(): WorkerPolicyDecision {
    return this.#decision
  }

  /** Replaces the policy settings, e.g. after a configuration reload. */
  setPolicy(settings: PolicySettings): void {
    // Discard the last load sample, since the new policy may need other sensors.
    if (settings.name !== this.#settings.name) this.#reading = EMPTY_LOAD_SAMPLE
    this.#settings = settings
    this.#edge = undefined
    this.#apply()
    this.#soon(0)
  }

  /** Re-evaluates the policy after the machine's capacity has changed. */
  resized(): void {
    this.#apply()
  }

  /** Sets the manual CPU override, or clears it if undefined. A null `leftMs` never expires. */
  setCpuOverride(
    override: { readonly cpus: number; readonly leftMs: number | null } | undefined,
  ): void {
    const { clock } = this.#deps
    const before = this.#override
    this.#override =
      override === undefined || (override.leftMs !== null && override.leftMs <= 0)
        ? undefined
        : {
            cpus: override.cpus,
            untilMs: override.leftMs === null ? null : clock.nowMs() + override.leftMs,
          }
    if (before === undefined && this.#override === undefined) return
    if (before?.cpus !== this.#override?.cpus) this.#apply()
    this.#arm()
  }

  /** The policy status reported to the coordinator, with its end time if known. */
  get note(): SharingPolicyWire {
    const { policy: name, cpus, reason, cause } = this.#decision
    const untilWall = this.#untilWall()
    const until =
      untilWall === undefined
        ? ''
        : cause === 'person' || cause === 'window'
          ? `; until ${this.#clockTime(untilWall)}`
          : `; other hours from ${this.#clockTime(untilWall)}`
    return {
      name,
      cpus,
      of: this.#deps.machine().cpus,
      wholeMemoryBytes: this.#deps.machine().memoryBytes,
      reason: `${reason}${until}`.slice(0, REASON_CHARS_MAX).toWellFormed(),
      ...(untilWall === undefined ? {} : { untilWall }),
    }
  }

  async #sample(): Promise<void> {
    const { read, log } = this.#deps
    try {
      this.#reading = await read(this.#decision.policy)
    } catch (error) {
      this.#reading = { ...EMPTY_LOAD_SAMPLE, missing: [messageOf(error)] }
    }
    if (this.#isOver) return
    const missing = this.#reading.missing.join('; ')
    if (missing !== this.#missing && missing !== '')
      log.info({ missing: this.#reading.missing }, 'some of the machine cannot be seen')
    this.#missing = missing
    this.#apply()
    this.#arm()
  }

  #step(): WorkerPolicyDecision {
    const { clock, machine } = this.#deps
    const nowMs = clock.nowMs()
    const { untilMs = null } = this.#override ?? {}
    if (untilMs !== null && untilMs <= nowMs) this.#override = undefined
    const { state, decision } = evaluateWorkerPolicy(this.#state, {
      settings: this.#settings,
      machine: machine(),
      reading: this.#reading,
      localTime: this.#localTimeOf(clock.wallMs()),
      override: this.#override,
      nowMs,
    })
    this.#state = state
    return decision
  }

  #apply(): void {
    const before = this.#decision
    const now = this.#step()
    this.#decision = now
    if (
      before.cpus === now.cpus &&
      before.memoryBytes === now.memoryBytes &&
      before.cause === now.cause &&
      before.policy === now.policy
    )
      return
    const { policy, cpus, memoryBytes, reason } = now
    this.#deps.log.info({ policy, cpus, memoryBytes, reason }, 'another share is for builds')
    this.#deps.onChange()
  }

  #arm(): void {
    const { policy } = this.#decision
    const isMeasured = policy === 'when-idle' || policy === 'proportional'
    const { untilMs = null } = this.#override ?? {}
    if (isMeasured || this.#settings.windows.length > 0) this.#soon(SAMPLE_MS)
    else if (untilMs !== null) this.#soon(Math.max(0, untilMs - this.#deps.clock.nowMs()))
    else this.#timer?.cancel()
  }

  #soon(delayMs: number): void {
    if (this.#isOver) return
    this.#timer?.cancel()
    this.#timer = this.#deps.clock.setTimer(delayMs, () => void this.#sample())
  }

  /** Returns when the manual override expires, or else when the time window changes. */
  #untilWall(): number | undefined {
    const { clock } = this.#deps
    const wallMs = clock.wallMs()
    const { untilMs } = this.#override ?? {}
    if (untilMs === null) return undefined
    if (untilMs !== undefined) return Math.round(wallMs + untilMs - clock.nowMs())
    const { windows } = this.#settings
    if (windows.length === 0) return undefined
    const window = windowAt(windows, this.#localTimeOf(wallMs))
    const edge = this.#edge
    const isOver = (edge?.atWallMs ?? Number.POSITIVE_INFINITY) <= wallMs
    if (edge === undefined || edge.window !== window || isOver)
      this.#edge = { window, atWallMs: nextWindowChangeMs(windows, wallMs, this.#localTimeOf) }
    return this.#edge?.atWallMs
  }

  /** Formats a local time as `18:00` if it is within a day, otherwise as `mon 18:00`. */
  #clockTime(atWallMs: number): string {
    const { day, minute } = this.#localTimeOf(atWallMs)
    const two = (value: number): string => String(value).padStart(2, '0')
    const time = `${two(Math.floor(minute / 60))}:${two(minute % 60)}`
    const dayCount = Math.floor((atWallMs - this.#deps.clock.wallMs()) / DAY_MS)
    if (dayCount < 1) return time
    return `${WEEKDAYS[day]} ${time}${dayCount < WEEKDAYS.length ? '' : `, in ${dayCount} days`}`
  }
}
