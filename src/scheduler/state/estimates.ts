/**
 * Estimates a job's duration, memory, disk and CPU use from past runs. Durations are normalized to speed 1.
 *
 * Outcomes are kept by exact key (name and recipe, without input contents) and by name. An unknown job gets the median
 * of all jobs, or a fixed default. Emulated runs are tracked separately, because the slowdown varies widely by program;
 * it is assumed only until both kinds were measured.
 *
 * This is durable state: `State.evolve` builds it from journal records, and compaction writes a snapshot.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { SortedSlidingWindow } from '../../base/recent-numbers.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { RUNS_PER_ESTIMATE_MAX, type OutcomeKind } from '../../wire/work/journal-records.ts'

/** Assumed speed of emulation relative to native, until measured. QEMU runs compilers 10 to 30 times slower. */
export const EMULATION_SPEED = 0.05

/** Maximum number of keys, exact and by name; the least recently updated is evicted. */
export const ESTIMATE_KEYS_MAX = 10_000
/** Maximum number of keys that one run is recorded under; a shared job may have several names. */
const KEYS_PER_RUN_MAX = 8
/** Number of recent durations, across all jobs, used to estimate an unknown job. */
const ALL_OUTCOMES_MAX = 256
/** Assumed job duration when there are no measurements at all. */
export const DEFAULT_JOB_DURATION_MS = 10_000
/** Cap on recorded durations, equal to the longest timeout. */
const DURATION_MS_MAX = 30 * 24 * 3600 * 1000
/** Cap on recorded memory and disk use. */
const BYTES_MAX = 2 ** 46
const CPU_SHARE_MAX = 4096
/** Once a key has this many samples, new ones are clamped to within CLAMP_FACTOR of its estimate. */
const CLAMP_COUNT_MIN = 3
const CLAMP_FACTOR = 8
/** Reserved memory and disk are the 90th percentile times this factor. */
const RESERVE_FACTOR = 1.2
/** Maximum number of recipe characters hashed into a key; recipes that differ only later share estimates. */
const RECIPE_CHARS_MAX = 64 * 1024
const NAME_CHARS_MAX = 128
/** The suffix that `derivedId` adds to make names unique in an open request. It changes with every source edit. */
const UNIQUE_ENDING = /-[2-9a-hjkmnp-tv-z]{10}$/

export interface RunMeasurement {
  readonly kind: OutcomeKind
  /** Duration, scaled to a node of relative speed 1. */
  readonly durationMs: number
  /** Peak memory, or 0 if not measured. For a `memory` outcome, the amount that proved insufficient. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Average number of CPUs used; 0 if unknown. */
  readonly cpuShare: number
}

export interface Estimate {
  /** Median duration on a node of relative speed 1; at least 1 ms. */
  readonly durationMs: number
  /** 90th percentile of the duration on a node of relative speed 1. */
  readonly durationP90Ms: number
  /** Memory to reserve; 0 if unknown. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Average number of CPUs used. */
  readonly cpuShare: number
  /** Number of runs that the durations are based on; 0 for a default estimate. */
  readonly sampleCount: number
}

interface Ring {
  /** Outcomes of recent runs, oldest first. */
  readonly outcomes: RunMeasurement[]
  /** Summary of `outcomes`, computed lazily. */
  estimate: Estimate | undefined
}

/** The keys of a derivation's run history, and its cached estimate, which is read several times per grant. */
interface Keys {
  readonly exact: string
  readonly name: string
  learnt: Estimate
  /** Version of the run history from which the cached estimate was computed. */
  version: number
}

interface KeysOfRuns {
  readonly native: Keys
  /** History keys for emulated runs, computed lazily. */
  emulated: Keys | undefined
}

export class Estimates {
  /** Recent outcomes by key, least recently updated first. */
  readonly #rings = new BoundedMap<string, Ring>(ESTIMATE_KEYS_MAX)
  readonly #all = new SortedSlidingWindow(ALL_OUTCOMES_MAX)
  #fallback: Estimate | undefined
  /** Incremented whenever the run history changes, to invalidate cached estimates. */
  #version = 0
  /** Whether any emulated run was ever recorded; most meshes have none. */
  #hasEmulated = false
  /** Cached keys per derivation, since they are costly to hash. */
  readonly #keys = new WeakMap<Derivation, KeysOfRuns>()

  /** Returns the estimate for a native or emulated run of the derivation. Cached until a new outcome is recorded. */
  of(derivation: Derivation, isEmulated = false): Estimate {
    const own = this.#learntOf(derivation, isEmulated)
    if (own.sampleCount > 0) return own
    const other = this.#learntOf(derivation, !isEmulated)
    const known = other.sampleCount > 0 ? other : this.#ofAll()
    const factor =
      other.sampleCount > 0 && !isEmulated ? EMULATION_SPEED : isEmulated ? 1 / EMULATION_SPEED : 1
    // Out-of-memory failures provide a memory estimate even without duration samples.
    const memoryBytes = Math.max(known.memoryBytes, own.memoryBytes, other.memoryBytes)
    if (factor === 1 && memoryBytes === known.memoryBytes) return known
    return {
      ...known,
      memoryBytes,
      durationMs: Math.max(1, known.durationMs * factor),
      durationP90Ms: Math.max(1, known.durationP90Ms * factor),
    }
  }

  emulationSpeedOf(derivation: Derivation): number {
    return this.of(derivation).durationMs / this.of(derivation, true).durationMs
  }

  #learntOf(derivation: Derivation, isEmulated: boolean): Estimate {
    if (isEmulated && !this.#hasEmulated) return NOTHING_LEARNT
    const keys = this.#keysOf(derivation, isEmulated)
    if (keys.version !== this.#version) {
      keys.learnt = this.#learntUnder(keys)
      keys.version = this.#version
    }
    return keys.learnt
  }

  /** Looks up the estimate by recipe hash, then by derivation name. With no samples, only `memoryBytes` is meaningful. */
  #learntUnder({ exact, name }: Keys): Estimate {
    const own = this.#estimateOf(exact)
    if (own !== undefined && own.sampleCount > 0) return own
    const named = this.#estimateOf(name)
    const memoryBytes = Math.max(own?.memoryBytes ?? 0, named?.memoryBytes ?? 0)
    const best = named !== undefined && named.sampleCount > 0 ? named : NOTHING_LEARNT
    return memoryBytes === best.memoryBytes ? best : { ...best, memoryBytes }
  }

  /** Number of durations behind the fallback estimate for unknown jobs. */
  get durationCount(): number {
    return this.#all.inOrder.length
  }

  /** Records a run's outcome under the keys of all derivations that shared it. */
  learn(derivations: Iterable<Derivation>, outcome: RunMeasurement, isEmulated = false): void {
    const sane = sanitised(outcome)
    const keys: string[] = []
    for (const derivation of derivations) {
      const { exact, name } = this.#keysOf(derivation, isEmulated)
      if (!keys.includes(exact)) keys.push(exact)
      // An out-of-memory failure says nothing about other recipes with the same name, such as run-sh.
      if (sane.kind !== 'memory' && !keys.includes(name)) keys.push(name)
      if (keys.length >= KEYS_PER_RUN_MAX) break
    }
    for (const key of keys) this.#add(key, sane)
    if (sane.kind === 'done' && !isEmulated) this.#addToAll([sane.durationMs])
  }

  /** Yields all outcomes in the order in which to restore them: least recently updated key first. */
  *snapshot(): Generator<readonly [key: string, outcomes: readonly RunMeasurement[]]> {
    const all = this.#all.inOrder
    for (let at = 0; at < all.length; at += RUNS_PER_ESTIMATE_MAX)
      yield [ALL_KEY, all.slice(at, at + RUNS_PER_ESTIMATE_MAX).map(durationAlone)]
    for (const [key, { outcomes }] of this.#rings) yield [key, outcomes]
  }

  clear(): void {
    this.#version += 1
    this.#rings.clear()
    this.#all.clear()
    this.#fallback = undefined
  }

  restore(key: string, outcomes: readonly RunMeasurement[]): void {
    const kept = outcomes.slice(-RUNS_PER_ESTIMATE_MAX).map(sanitised)
    if (key === ALL_KEY) {
      this.#addToAll(kept.map(({ durationMs }) => durationMs))
      return
    }
    this.#setNewest(key, { outcomes: kept, estimate: undefined })
  }

  #addToAll(durationsMs: readonly number[]): void {
    for (const durationMs of durationsMs) this.#all.add(durationMs)
    this.#fallback = undefined
  }

  #keysOf(derivation: Derivation, isEmulated: boolean): Keys {
    let keys = this.#keys.get(derivation)
    if (keys === undefined) {
      const name = `n ${derivation.name.replace(UNIQUE_ENDING, '').slice(0, NAME_CHARS_MAX)}`
      const exact = `x ${reducedKey(derivation)} ${name}`
      keys = { native: unasked(exact, name), emulated: undefined }
      this.#keys.set(derivation, keys)
    }
    if (!isEmulated) return keys.native
    keys.emulated ??= unasked(EMULATED + keys.native.exact, EMULATED + keys.native.name)
    return keys.emulated
  }

  #estimateOf(key: string): Estimate | undefined {
    const ring = this.#rings.get(key)
    if (ring === undefined) return undefined
    ring.estimate ??= summarise(ring.outcomes)
    return ring.estimate
  }

  #ofAll(): Estimate {
    if (this.#fallback !== undefined) return this.#fallback
    const { sorted } = this.#all
    const durationMs = sorted.length === 0 ? DEFAULT_JOB_DURATION_MS : quantile(sorted, 0.5)
    this.#fallback = {
      durationMs,
      durationP90Ms: Math.max(durationMs, quantile(sorted, 0.9)),
      memoryBytes: 0,
      diskBytes: 0,
      cpuShare: 1,
      sampleCount: 0,
    }
    return this.#fallback
  }

  #add(key: string, outcome: RunMeasurement): void {
    const ring = this.#rings.get(key)
    if (ring === undefined) {
      this.#setNewest(key, { outcomes: [outcome], estimate: undefined })
      return
    }
    const { outcomes } = ring
    const isClamped = outcome.kind === 'done' && outcomes.length >= CLAMP_COUNT_MIN
    outcomes.push(isClamped ? clamped(outcome, ring.estimate ?? summarise(outcomes)) : outcome)
    if (outcomes.length > RUNS_PER_ESTIMATE_MAX) outcomes.shift()
    ring.estimate = undefined
    this.#setNewest(key, ring)
  }

  #setNewest(key: string, ring: Ring): void {
    this.#version += 1
    this.#hasEmulated ||= key.startsWith(EMULATED)
    this.#rings.setNewest(key, ring)
  }
}

const NOTHING_LEARNT: Estimate = {
  durationMs: DEFAULT_JOB_DURATION_MS,
  durationP90Ms: DEFAULT_JOB_DURATION_MS,
  memoryBytes: 0,
  diskBytes: 0,
  cpuShare: 1,
  sampleCount: 0,
}

const unasked = (exact: string, name: string): Keys => ({
  exact,
  name,
  learnt: NOTHING_LEARNT,
  version: -1,
})

/** The prefix that distinguishes the keys of emulated runs. */
const EMULATED = 'e'

/** The reserved snapshot key for the recent durations of all jobs. */
const ALL_KEY = 'all'

const durationAlone = (durationMs: number): RunMeasurement => ({
  kind: 'done',
  durationMs,
  memoryBytes: 0,
  diskBytes: 0,
  cpuShare: 0,
})

/** Returns a short hash of the recipe without its input contents, so that it survives source edits. */
function reducedKey(derivation: Derivation): string {
  const { builder, args, env, inputs, system, hosts, tools } = derivation
  const recipe = JSON.stringify([
    builder,
    system,
    hosts,
    tools,
    Object.keys(inputs).toSorted(),
    Object.keys(env)
      .toSorted()
      .map((name) => [name, env[name]?.slice(0, 4096)]),
    args.slice(0, 1024).map((arg) => arg.slice(0, 4096)),
  ])
  return sha256(recipe.slice(0, RECIPE_CHARS_MAX)).slice(0, 24)
}

function summarise(outcomes: readonly RunMeasurement[]): Estimate {
  const durations: number[] = []
  const peaks: number[] = []
  const disks: number[] = []
  const shares: number[] = []
  // A timeout is only a lower bound: it is not a sample, but raises the p90 until a run succeeds.
  let cutMs = 0
  // The memory of the last out-of-memory failure, unless a run has succeeded since.
  let shortBytes = 0
  for (const { kind, durationMs, memoryBytes, diskBytes, cpuShare } of outcomes) {
    if (kind === 'limit') cutMs = durationMs
    if (kind === 'memory') shortBytes = memoryBytes
    if (kind !== 'done') continue
    cutMs = 0
    shortBytes = 0
    insert(durations, durationMs)
    insert(disks, diskBytes)
    if (memoryBytes > 0) insert(peaks, memoryBytes)
    if (cpuShare > 0) insert(shares, cpuShare)
  }
  const durationMs = durations.length === 0 ? DEFAULT_JOB_DURATION_MS : quantile(durations, 0.5)
  return {
    durationMs,
    durationP90Ms: Math.max(durationMs, cutMs, quantile(durations, 0.9)),
    memoryBytes: Math.min(BYTES_MAX, Math.max(reserved(peaks), 2 * shortBytes)),
    diskBytes: reserved(disks),
    cpuShare: shares.length === 0 ? 1 : quantile(shares, 0.5),
    sampleCount: durations.length,
  }
}

/** Returns the 90th percentile plus a safety margin. */
const reserved = (sorted: readonly number[]): number =>
  sorted.length === 0 ? 0 : Math.ceil(quantile(sorted, 0.9) * RESERVE_FACTOR)

/** Inserts into a sorted list. Faster than `toSorted` for lists this short. */
function insert(sorted: number[], value: number): void {
  let at = sorted.length
  for (; at > 0 && (sorted[at - 1] ?? 0) > value; at -= 1) sorted[at] = sorted[at - 1] ?? 0
  sorted[at] = value
}

/** Returns the `q` quantile of the sorted values, by the nearest-rank method. */
function quantile(sorted: readonly number[], q: number): number {
  return sorted[Math.min(sorted.length - 1, Math.max(0, Math.ceil(sorted.length * q) - 1))] ?? 0
}

/** Limits the effect of an outlier on the estimate. A lasting change still takes effect over several runs. */
function clamped(outcome: RunMeasurement, usual: Estimate): RunMeasurement {
  if (usual.sampleCount < CLAMP_COUNT_MIN) return outcome
  const { durationMs } = usual
  return {
    ...outcome,
    durationMs: Math.round(
      Math.min(durationMs * CLAMP_FACTOR, Math.max(durationMs / CLAMP_FACTOR, outcome.durationMs)),
    ),
    memoryBytes:
      usual.memoryBytes === 0
        ? outcome.memoryBytes
        : Math.min(usual.memoryBytes * CLAMP_FACTOR, outcome.memoryBytes),
  }
}

function sanitised(outcome: RunMeasurement): RunMeasurement {
  return {
    kind: outcome.kind,
    durationMs: Math.max(1, amount(outcome.durationMs, DURATION_MS_MAX)),
    memoryBytes: amount(outcome.memoryBytes, BYTES_MAX),
    diskBytes: amount(outcome.diskBytes, BYTES_MAX),
    cpuShare: Number.isFinite(outcome.cpuShare)
      ? Math.min(CPU_SHARE_MAX, Math.max(0, outcome.cpuShare))
      : 0,
  }
}

function amount(value: number, max: number): number {
  return Number.isNaN(value) ? 0 : Math.round(Math.min(max, Math.max(0, value)))
}
