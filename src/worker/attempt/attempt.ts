/** The worker's state for one attempt: its lease, phase and measurements. */
import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import type { PhaseDurations } from '../../wire/work/journal-records.ts'
import { encodeLogRecord } from '../../wire/logs/log-record.ts'
import type { AttemptMeasurements } from '../../wire/jobs/result.ts'
import type { Lease, Limits, RunningAttempt } from '../../wire/work/work-messages.ts'
import type { EarlyOutputSink } from '../../wire/jobs/compile-action.ts'
import type { Build, BuildSpec } from '../executor/executor.ts'
import type { InputDownloadMeter } from './input-meter.ts'
import type { ClientInputs } from './inputs.ts'
import { buildLoadOf, type JobCount } from '../throttle/job-count.ts'
import type { CompileMover } from '../lending/compile-mover.ts'
import type { MeasuredLoad } from '../throttle/load-meter.ts'

/** A live log: the spool file and how much of it is written. */
export interface LiveLog {
  readonly path: string
  sizeBytes(): number
  isOpen(): boolean
  /** Calls `listener` when the log grows or ends. */
  onChange(listener: () => void): Disposable
}

export class Attempt {
  readonly lease: Lease
  readonly abort = new AbortController()
  readonly directory: string
  readonly bytes = { peer: 0, mirror: 0, local: 0 }
  readonly #clock: Clock
  readonly #onPhase: () => void
  readonly #listeners = new Set<() => void>()
  #phase: RunningAttempt['phase'] = 'leased'
  #phases: PhaseDurations = {}
  #phaseSinceMs: number
  #waitsFor: string | undefined
  /** Download progress; set while the inputs are being fetched. */
  inputMeter: InputDownloadMeter | undefined
  #logBytes = 0
  #isOver = false
  build: Build | undefined
  /** Set if the client of a direct job wants its early output. */
  onEarly: EarlyOutputSink | undefined
  /** Set if the client of a direct job sends inputs on request. */
  askClient: ClientInputs | undefined
  /** The credentials that the build was given, which are removed from messages about it. */
  credentials: BuildSpec['credentials']
  limits: Limits
  cpus: number
  /** Set when a build with a range of CPUs starts. */
  jobCount: JobCount | undefined
  /** The job count of a builder that has read it once. */
  fixedJobs: number | undefined
  hasJobserver = false
  load: MeasuredLoad | undefined
  /** Set for a build whose compiles may move. */
  mover: CompileMover | undefined
  measured: AttemptMeasurements | undefined
  /** Start time of the build. Log timestamps are relative to it. */
  startedAtMs: number | undefined

  constructor(
    { clock, onPhase }: { readonly clock: Clock; readonly onPhase: () => void },
    { lease, directory }: { readonly lease: Lease; readonly directory: string },
  ) {
    this.#clock = clock
    this.#onPhase = onPhase
    this.lease = lease
    this.directory = directory
    this.limits = lease.limits
    this.cpus = Math.max(1, lease.cpus)
    this.#phaseSinceMs = clock.nowMs()
  }

  get id(): string {
    return this.lease.attempt
  }
  get signal(): AbortSignal {
    return this.abort.signal
  }
  get phase(): RunningAttempt['phase'] {
    return this.#phase
  }
  get phases(): PhaseDurations {
    return this.#phases
  }
  get logPath(): string {
    return join(this.directory, 'log')
  }
  /** Start time of the build phase. Valid only during the next phase. */
  get beganAtMs(): number {
    return this.#phaseSinceMs - (this.#phases.build ?? 0)
  }
  /** Time since the build started; 0 if it has not started. */
  get builtForMs(): number {
    return this.startedAtMs === undefined ? 0 : this.#clock.nowMs() - this.startedAtMs
  }

  /** The allotment, unless the build ran out of memory with so many jobs. */
  get usableCpus(): number {
    return this.jobCount?.isLowered === true ? Math.min(this.cpus, this.jobCount.most) : this.cpus
  }

  /** The status that is reported to the node that granted the lease. */
  get told(): RunningAttempt {
    const { attempt, memoryBytes, diskBytes } = this.lease
    const held = { cpus: this.cpus, memoryBytes, diskBytes }
    const waits = this.#waitsFor === undefined ? {} : { waitsFor: this.#waitsFor }
    const fetched = this.inputMeter?.told
    const inputs = fetched === undefined ? {} : { fetched }
    const lending = this.mover?.report
    const load = this.load && {
      load: { ...buildLoadOf(this.load, this), ...(lending && { lending }) },
    }
    return { attempt, phase: this.#phase, phases: this.#phases, held, ...waits, ...inputs, ...load }
  }

  /** Sets the reason for waiting that is shown to users; undefined clears it. */
  waitFor(what: string | undefined): void {
    this.#waitsFor = what
    this.#onPhase()
  }

  /** Records the duration of the current phase and switches to `phase`. */
  enter(phase: RunningAttempt['phase']): void {
    const nowMs = this.#clock.nowMs()
    const tookMs = Math.max(0, Math.round(nowMs - this.#phaseSinceMs))
    if (this.#phase === 'fetching') this.#phases = { ...this.#phases, fetch: tookMs }
    if (this.#phase === 'building') this.#phases = { ...this.#phases, build: tookMs }
    if (this.#phase === 'uploading') this.#phases = { ...this.#phases, upload: tookMs }
    if (phase === this.#phase) return
    this.#phase = phase
    this.#phaseSinceMs = nowMs
    this.#onPhase()
  }

  /** Adds a line to the log of an attempt that runs no builder. Readers of the live log get it at once. */
  logLine(line: string): void {
    const atMs = Math.max(0, Math.round(this.#clock.nowMs() - this.#phaseSinceMs))
    const record = encodeLogRecord({ stream: 'mesh', atMs, bytes: Buffer.from(`${line}\n`) })
    appendFileSync(this.logPath, record)
    this.logGrew(this.#logBytes + record.byteLength)
  }

  logGrew(sizeBytes: number): void {
    this.#logBytes = sizeBytes
    for (const listener of this.#listeners) listener()
  }

  /** Marks the log as complete and notifies its readers. */
  end(): void {
    this.#isOver = true
    for (const listener of this.#listeners) listener()
  }

  get liveLog(): LiveLog {
    return {
      path: this.logPath,
      sizeBytes: () => this.#logBytes,
      isOpen: () => !this.#isOver,
      onChange: (listener) => {
        this.#listeners.add(listener)
        return { [Symbol.dispose]: () => this.#listeners.delete(listener) }
      },
    }
  }
}
