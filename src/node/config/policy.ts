/**
 * Decides how many CPUs and how much memory builds may use now. A pure function of measurements and time.
 *
 * Capacity drops quickly and rises slowly (as in FASTBuild's worker modes: up in 5 s, down twice as fast), so a
 * returning user does not wait and short load spikes cause no flapping. The measurements exclude mesh's own builds.
 */
import type { MachineLoadSample } from './machine-load-sample.ts'
import { windowAt, type LocalTime, type TimeWindow } from '../../base/week-hours.ts'

export const WORKER_POLICIES = ['dedicated', 'proportional', 'when-idle', 'disabled'] as const
export type PolicyName = (typeof WORKER_POLICIES)[number]

export interface PolicyWindow extends TimeWindow {
  /** Maximum number of CPUs for builds. */
  readonly cpus: number | undefined
  readonly policy: PolicyName | undefined
}

export interface PolicySettings {
  readonly name: PolicyName
  /** Limits for builds while the workstation's user is active or other processes keep the machine busy. */
  readonly owner: {
    readonly cpus: number
    readonly memoryBytes: number | undefined
    /** Time without input after which the user counts as idle. */
    readonly idleAfterMs: number
    /** Whether builds run unrestricted on battery power. */
    readonly isBatteryFine: boolean
  }
  /** Time windows; the first match applies. */
  readonly windows: readonly PolicyWindow[]
}

/** A manual CPU limit set with `mesh slots`. */
export interface CpuOverride {
  readonly cpus: number
  /** Expiry time by the node's clock; null if the override lasts until it is cleared. */
  readonly untilMs: number | null
}

/** The maximum resources that builds may ever use on this machine. */
export interface MachineResources {
  readonly cpus: number
  readonly memoryBytes: number
}

type Cause =
  | 'all'
  | 'disabled'
  | 'person'
  | 'window'
  | 'owner'
  | 'busy'
  | 'share'
  | 'battery'
  | 'memory'
  | 'unknown'

export interface WorkerPolicyDecision {
  readonly policy: PolicyName
  /** Number of CPUs for builds, from 0 to the machine's total. */
  readonly cpus: number
  readonly memoryBytes: number
  readonly cause: Cause
  /** Human-readable explanation. May contain a duration that changes on every evaluation. */
  readonly reason: string
}

export interface WorkerPolicyState {
  /** Smoothed number of CPUs used by other processes; undefined if unknown. */
  readonly foreignCpus: number | undefined
  /** Whole number of CPUs that other processes leave free. */
  readonly level: number | undefined
  readonly levelAtMs: number
  readonly steppedAtMs: number
  /** Time until which the machine counts as busy. `tightUntilMs` is the equivalent for memory pressure. */
  readonly busyUntilMs: number
  readonly tightUntilMs: number
  readonly memoryBytes: number | undefined
}

export interface WorkerPolicyInput {
  readonly settings: PolicySettings
  readonly machine: MachineResources
  readonly reading: MachineLoadSample
  readonly localTime: LocalTime
  readonly override: CpuOverride | undefined
  readonly nowMs: number
}

export const INITIAL_POLICY_STATE: WorkerPolicyState = {
  foreignCpus: undefined,
  level: undefined,
  levelAtMs: Number.NEGATIVE_INFINITY,
  steppedAtMs: Number.NEGATIVE_INFINITY,
  busyUntilMs: Number.NEGATIVE_INFINITY,
  tightUntilMs: Number.NEGATIVE_INFINITY,
  memoryBytes: undefined,
}

/** Minimum time after a change before builds may get more CPUs. `CPU_DECREASE_DELAY_MS` applies to reductions. */
export const CPU_INCREASE_DELAY_MS = 5000
export const CPU_DECREASE_DELAY_MS = 2500
/** CPU usage by other processes at which the machine becomes busy. It stays busy down to `QUIET_SHARE`. */
const BUSY_SHARE = 0.2
const QUIET_SHARE = 0.15
/** How long load must stay low before the machine stops counting as busy. Capped at `idleAfterMs`. */
const QUIET_MS = 60_000
/** Fraction of time with all tasks stalled on memory at which memory pressure starts. It ends below `EASY_STALL`. */
const TIGHT_STALL = 0.1
const EASY_STALL = 0.05
const EASY_MS = 30_000
/** Smallest reported change in available memory, as a fraction of the machine's memory. */
const MEMORY_STEP = 1 / 16
/** Hysteresis thresholds in CPUs, so that a small change in load does not remove or add a whole CPU. */
const LESS_BELOW = 0.5
const MORE_FROM = 0.9

export function evaluateWorkerPolicy(
  before: WorkerPolicyState,
  input: WorkerPolicyInput,
): { readonly state: WorkerPolicyState; readonly decision: WorkerPolicyDecision } {
  const state = observe(before, input)
  const decision = decide(state, input)
  const { settings, override } = input
  // Only load-based policies adjust memory; the others use the configured amount.
  const isMeasured = decision.policy === 'when-idle' || decision.policy === 'proportional'
  if (override !== undefined || !isMeasured) return { state, decision }
  const memoryBytes = memoryOf(state, input, decision.cause, settings)
  return { state: { ...state, memoryBytes }, decision: { ...decision, memoryBytes } }
}

function observe(before: WorkerPolicyState, input: WorkerPolicyInput): WorkerPolicyState {
  const { reading, machine, settings, nowMs } = input
  const foreignCpus = smoothed(before, reading.foreignCpus, nowMs)
  const quietMs = Math.min(QUIET_MS, settings.owner.idleAfterMs)
  const cpus = reading.cpus ?? machine.cpus
  const isBusy = foreignCpus !== undefined && foreignCpus >= BUSY_SHARE * cpus
  const wasBusy = nowMs < before.busyUntilMs
  const staysBusy = wasBusy && (foreignCpus ?? 0) >= QUIET_SHARE * cpus
  const stall = reading.memoryStall ?? 0
  const isShort = (reading.memoryBytes ?? 1) <= 0
  const isTight = stall >= TIGHT_STALL || isShort
  const staysTight = nowMs < before.tightUntilMs && stall >= EASY_STALL
  return {
    ...before,
    foreignCpus,
    ...levelled(before, foreignCpus === undefined ? undefined : cpus - foreignCpus, input),
    steppedAtMs: nowMs,
    busyUntilMs: isBusy || staysBusy ? nowMs + quietMs : before.busyUntilMs,
    tightUntilMs: isTight || staysTight ? nowMs + EASY_MS : before.tightUntilMs,
  }
}

/** Smooths the load exponentially, following increases twice as fast as decreases. */
function smoothed(
  { foreignCpus: before, steppedAtMs }: WorkerPolicyState,
  seen: MachineLoadSample['foreignCpus'],
  nowMs: number,
): number | undefined {
  if (seen === 'soon') return before
  if (seen === undefined || before === undefined) return seen
  const settleMs = seen > before ? CPU_DECREASE_DELAY_MS : CPU_INCREASE_DELAY_MS
  return before + (seen - before) * (1 - Math.exp(-Math.max(0, nowMs - steppedAtMs) / settleMs))
}

/** Converts `left`, the CPUs unused by other processes, into a whole number of CPUs for builds, with hysteresis. */
function levelled(
  { level: before, levelAtMs }: WorkerPolicyState,
  left: number | undefined,
  { machine, nowMs }: WorkerPolicyInput,
): Pick<WorkerPolicyState, 'level' | 'levelAtMs'> {
  if (left === undefined) return { level: undefined, levelAtMs }
  const fit = (level: number): number => Math.min(machine.cpus, Math.max(0, level))
  if (before === undefined) return { level: fit(Math.round(left)), levelAtMs: nowMs }
  const isLess = left < before - LESS_BELOW && nowMs - levelAtMs >= CPU_DECREASE_DELAY_MS
  const isMore =
    left >= before + MORE_FROM &&
    before < machine.cpus &&
    nowMs - levelAtMs >= CPU_INCREASE_DELAY_MS
  if (isLess) return { level: fit(Math.round(left)), levelAtMs: nowMs }
  if (isMore) return { level: fit(Math.floor(left + 1 - MORE_FROM)), levelAtMs: nowMs }
  return { level: fit(before), levelAtMs }
}

function decide(state: WorkerPolicyState, input: WorkerPolicyInput): WorkerPolicyDecision {
  const { settings, machine, localTime, override } = input
  const at = windowAt(settings.windows, localTime)
  const window = at === undefined ? undefined : settings.windows[at]
  const policy = window?.policy ?? settings.name
  const whole = { policy, memoryBytes: machine.memoryBytes }
  if (override !== undefined)
    return {
      ...whole,
      cpus: Math.min(machine.cpus, override.cpus),
      cause: 'person',
      reason: 'set with mesh slots',
    }
  const given = byPolicy(policy, state, input)
  const cap = window?.cpus
  if (cap === undefined || cap >= given.cpus) return { ...whole, ...given }
  return { ...whole, cpus: cap, cause: 'window', reason: 'the limit of these hours' }
}

type Given = Pick<WorkerPolicyDecision, 'cpus' | 'cause' | 'reason'>

function byPolicy(policy: PolicyName, state: WorkerPolicyState, input: WorkerPolicyInput): Given {
  const { machine } = input
  switch (policy) {
    case 'disabled':
      return { cpus: 0, cause: 'disabled', reason: 'this node takes no builds' }
    case 'dedicated':
      return { cpus: machine.cpus, cause: 'all', reason: 'all of it is for builds' }
    case 'when-idle':
      return restrictionOf(state, input) ?? whenIdle(state, input)
    case 'proportional':
      return restrictionOf(state, input) ?? proportional(state, input)
  }
}

const leastOf = ({ settings, machine }: WorkerPolicyInput): number =>
  Math.min(machine.cpus, settings.owner.cpus)

/** Returns the battery or memory pressure limit, which applies to both load-based policies. */
function restrictionOf(state: WorkerPolicyState, input: WorkerPolicyInput): Given | undefined {
  const cpus = leastOf(input)
  if (input.reading.isOnBattery === true && !input.settings.owner.isBatteryFine)
    return { cpus, cause: 'battery', reason: 'the machine runs on its battery' }
  if (input.nowMs < state.tightUntilMs)
    return { cpus, cause: 'memory', reason: 'the machine is short of memory' }
  return undefined
}

function whenIdle(
  { foreignCpus, busyUntilMs }: WorkerPolicyState,
  input: WorkerPolicyInput,
): Given {
  const { machine, reading, settings, nowMs } = input
  const { presence } = reading
  const cpus = leastOf(input)
  if (presence.kind === 'unknown')
    return {
      cpus,
      cause: 'unknown',
      reason:
        reading.missing.length === 0
          ? 'checking for an interactive user'
          : `cannot detect interactive users: ${reading.missing.join('; ')}`,
    }
  if (presence.kind === 'somebody') {
    const { who, where, idleMs } = presence
    if (idleMs === undefined)
      return { cpus, cause: 'owner', reason: `${who} is logged in (${where})` }
    if (idleMs < settings.owner.idleAfterMs)
      return {
        cpus,
        cause: 'owner',
        reason: `${who} is at the machine (${where}, idle ${seconds(idleMs)})`,
      }
  }
  if (reading.foreignCpus === 'soon' && foreignCpus === undefined)
    return { cpus, cause: 'unknown', reason: 'measuring the load of other processes' }
  if (nowMs < busyUntilMs)
    return {
      cpus,
      cause: 'busy',
      reason: `the machine is busy with other things (${used(foreignCpus)})`,
    }
  return { cpus: machine.cpus, cause: 'all', reason: 'no interactive user' }
}

function proportional({ level, foreignCpus }: WorkerPolicyState, input: WorkerPolicyInput): Given {
  const { machine, reading } = input
  const least = leastOf(input)
  if (level === undefined)
    return {
      cpus: least,
      cause: 'unknown',
      reason:
        reading.foreignCpus === 'soon'
          ? 'measuring the load of other processes'
          : `cannot measure the load of other processes: ${reading.missing.join('; ')}`,
    }
  const cpus = Math.max(least, level)
  if (cpus === machine.cpus) return { cpus, cause: 'all', reason: 'no load from other processes' }
  return { cpus, cause: 'share', reason: `CPUs not used by other processes (${used(foreignCpus)})` }
}

/** Returns the memory for builds: what is free, capped by `[worker.owner]` while throttled. Ignores small changes. */
function memoryOf(
  { memoryBytes: before }: WorkerPolicyState,
  { machine, reading }: WorkerPolicyInput,
  cause: Cause,
  { owner }: PolicySettings,
): number {
  const isLimited = cause !== 'all' && cause !== 'share' && cause !== 'window'
  const limit = Math.min(
    machine.memoryBytes,
    (isLimited ? owner.memoryBytes : undefined) ?? machine.memoryBytes,
  )
  const stepBytes = Math.max(1, machine.memoryBytes * MEMORY_STEP)
  const left = Math.max(0, reading.memoryBytes ?? machine.memoryBytes)
  const isNew = before === undefined || Math.abs(Math.min(left, limit) - before) >= stepBytes
  const isWhole = left >= limit
  if (isNew || isWhole || before > limit) return Math.round(Math.min(left, limit))
  return before
}

const seconds = (ms: number): string =>
  ms < 60_000 ? `${Math.floor(ms / 1000)} s` : `${Math.floor(ms / 60_000)} min`

const used = (cpus = 0): string => `they use ${cpus.toFixed(1)} cpus`
