/**
 * What is learnt of jobs from how they ended: durations, memory, disk and processors.
 *
 * Outcomes are kept per exact key (the derivation's name and all of its recipe but the contents of its
 * inputs) and per name; what has neither gets the median of all, and the first job of all a plain guess.
 * How long a job takes where its machine emulates another is learnt apart: the factor between the two differs
 * from one program to the next far more than machines do. It is guessed only while one of the two was not seen.
 * Part of the durable state: built by `State.evolve` from facts alone, and written into a snapshot when
 * the journal drops the facts that it came from. Durations are those of a machine of speed 1.
 */
import { oldestOf } from '../../base/oldest.ts'
import { RecentNumbers } from '../../base/recent-numbers.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import { OUTCOMES_MAX, type OutcomeKind } from '../../wire/work/journal-records.ts'

/**
 * How fast a job runs in an emulated environment, to a native one of the same machine, until it was seen: qemu
 * needs ten to thirty times as long for compilers.
 */
export const EMULATION_SPEED = 0.05

/** Keys that are remembered, exact ones and names together; the one learnt longest ago goes. */
export const ESTIMATE_KEYS_MAX = 10_000
/** Keys that one run is remembered under: jobs of several requests may go by several names. */
const KEYS_PER_RUN_MAX = 8
/** Durations of jobs of any kind, for those of which nothing is known. */
const ALL_OUTCOMES_MAX = 256
/** How long a job takes while nothing was ever learnt. */
export const DEFAULT_MS = 10_000
/** The longest duration that is believed: that of the longest limit. */
const DURATION_MS_MAX = 30 * 24 * 3600 * 1000
/** Bytes above which nothing is believed. */
const BYTES_MAX = 2 ** 46
const CPU_SHARE_MAX = 4096
/** With this many outcomes one more counts as at most so many times more, or less, than what is usual. */
const CLAMP_COUNT_MIN = 3
const CLAMP_FACTOR = 8
/** The factor between the ninth decile and what is reserved. */
const RESERVE_FACTOR = 1.2
/** Characters of a recipe that its key looks at; two that differ only beyond share their estimates. */
const RECIPE_CHARS_MAX = 64 * 1024
const NAME_CHARS_MAX = 128
/** What `derivedId` appends to keep the names of an open request apart. It changes with every edit of a source. */
const UNIQUE_ENDING = /-[2-9a-hjkmnp-tv-z]{10}$/

export interface Outcome {
  readonly kind: OutcomeKind
  /** At speed 1. */
  readonly durationMs: number
  /** 0 where it was not measured; for `memory` what it had when that was not enough. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Processors that it kept busy on average; 0 where that is not known. */
  readonly cpuShare: number
}

export interface Estimate {
  /** The median, at speed 1. At least 1. */
  readonly durationMs: number
  /** Nine of ten take at most so long, at speed 1. */
  readonly durationP90Ms: number
  /** To be reserved; 0 where nothing is known. */
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Processors that it keeps busy on average. */
  readonly cpuShare: number
  /** Runs behind the durations; 0 for a guess. */
  readonly sampleCount: number
}

interface Ring {
  /** Oldest first. */
  readonly outcomes: Outcome[]
  /** Computed when it is asked for. */
  estimate: Estimate | undefined
}

/** The keys of a derivation, and what they gave last: a grant asks for that several times. */
interface Keys {
  readonly exact: string
  readonly name: string
  learnt: Estimate
  /** The version of the rings that `learnt` is of. */
  version: number
}

/** Of native runs, and of runs on machines that emulated another. */
interface KeysOfRuns {
  readonly native: Keys
  /** Made when they are first needed. */
  emulated: Keys | undefined
}

export class Estimates {
  /** The one learnt longest ago comes first. */
  readonly #rings = new Map<string, Ring>()
  /** The first keys of `#rings`: a big map is slow to find its first key after many were deleted. */
  #oldest = new Set<string>()
  readonly #all = new RecentNumbers(ALL_OUTCOMES_MAX)
  #fallback: Estimate | undefined
  /** Changes with the rings. */
  #version = 0
  /** Whether a ring of emulated runs was ever kept; most meshes have none. */
  #hasEmulated = false
  /** Keys of derivations, which are hashes of long texts. */
  readonly #keys = new WeakMap<Derivation, KeysOfRuns>()

  /** The expected outcome of a job of the derivation, native or emulated. O(1) while nothing new was learnt of it. */
  of(derivation: Derivation, isEmulated = false): Estimate {
    const own = this.#learntOf(derivation, isEmulated)
    if (own.sampleCount > 0) return own
    const other = this.#learntOf(derivation, !isEmulated)
    const known = other.sampleCount > 0 ? other : this.#ofAll()
    const factor =
      other.sampleCount > 0 && !isEmulated ? EMULATION_SPEED : isEmulated ? 1 / EMULATION_SPEED : 1
    // Runs that failed for want of memory tell of memory all the same.
    const memoryBytes = Math.max(known.memoryBytes, own.memoryBytes, other.memoryBytes)
    if (factor === 1 && memoryBytes === known.memoryBytes) return known
    return {
      ...known,
      memoryBytes,
      durationMs: Math.max(1, known.durationMs * factor),
      durationP90Ms: Math.max(1, known.durationP90Ms * factor),
    }
  }

  /** How fast it runs where it is emulated, to a native run on the same machine. */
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

  /** By the exact key, else by the name; without samples only the memory says something. */
  #learntUnder({ exact, name }: Keys): Estimate {
    const own = this.#estimateOf(exact)
    if (own !== undefined && own.sampleCount > 0) return own
    const named = this.#estimateOf(name)
    const memoryBytes = Math.max(own?.memoryBytes ?? 0, named?.memoryBytes ?? 0)
    const best = named !== undefined && named.sampleCount > 0 ? named : NOTHING_LEARNT
    return memoryBytes === best.memoryBytes ? best : { ...best, memoryBytes }
  }

  /** Durations of jobs of any kind, which what has none of its own is expected to be like. */
  get durationCount(): number {
    return this.#all.inOrder.length
  }

  /** Learns the outcome of a run for all its derivations, which may be written differently. */
  learn(derivations: Iterable<Derivation>, outcome: Outcome, isEmulated = false): void {
    const sane = sanitised(outcome)
    const keys: string[] = []
    for (const derivation of derivations) {
      const { exact, name } = this.#keysOf(derivation, isEmulated)
      if (!keys.includes(exact)) keys.push(exact)
      // That one recipe ran out of memory says nothing about others of the same name, such as run-sh.
      if (sane.kind !== 'memory' && !keys.includes(name)) keys.push(name)
      if (keys.length >= KEYS_PER_RUN_MAX) break
    }
    for (const key of keys) this.#add(key, sane)
    if (sane.kind === 'done' && !isEmulated) this.#addToAll([sane.durationMs])
  }

  /** All outcomes, to be restored in this order: the key that was learnt longest ago is first. */
  *snapshot(): Generator<readonly [key: string, outcomes: readonly Outcome[]]> {
    const all = this.#all.inOrder
    for (let at = 0; at < all.length; at += OUTCOMES_MAX)
      yield [ALL_KEY, all.slice(at, at + OUTCOMES_MAX).map(durationAlone)]
    for (const [key, { outcomes }] of this.#rings) yield [key, outcomes]
  }

  clear(): void {
    this.#version += 1
    this.#rings.clear()
    this.#oldest.clear()
    this.#all.clear()
    this.#fallback = undefined
  }

  /** Takes in one key of a snapshot. */
  restore(key: string, outcomes: readonly Outcome[]): void {
    const kept = outcomes.slice(-OUTCOMES_MAX).map(sanitised)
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
    const durationMs = sorted.length === 0 ? DEFAULT_MS : quantile(sorted, 0.5)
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

  #add(key: string, outcome: Outcome): void {
    const ring = this.#rings.get(key)
    if (ring === undefined) {
      this.#setNewest(key, { outcomes: [outcome], estimate: undefined })
      return
    }
    const { outcomes } = ring
    const isClamped = outcome.kind === 'done' && outcomes.length >= CLAMP_COUNT_MIN
    outcomes.push(isClamped ? clamped(outcome, ring.estimate ?? summarise(outcomes)) : outcome)
    if (outcomes.length > OUTCOMES_MAX) outcomes.shift()
    ring.estimate = undefined
    this.#setNewest(key, ring)
  }

  #setNewest(key: string, ring: Ring): void {
    this.#version += 1
    this.#hasEmulated ||= key.startsWith(EMULATED)
    this.#forget(key)
    this.#rings.set(key, ring)
    if (this.#rings.size <= ESTIMATE_KEYS_MAX) return
    if (this.#oldest.size === 0) this.#oldest = new Set(oldestOf(this.#rings, ESTIMATE_KEYS_MAX))
    const [oldest = ''] = this.#oldest
    this.#forget(oldest)
  }

  #forget(key: string): void {
    this.#rings.delete(key)
    this.#oldest.delete(key)
  }
}

const NOTHING_LEARNT: Estimate = {
  durationMs: DEFAULT_MS,
  durationP90Ms: DEFAULT_MS,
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

/** The keys of emulated runs begin so, and no key of a native run does. */
const EMULATED = 'e'

/** In a snapshot: the durations of jobs of any kind. No other key looks like it. */
const ALL_KEY = 'all'

const durationAlone = (durationMs: number): Outcome => ({
  kind: 'done',
  durationMs,
  memoryBytes: 0,
  diskBytes: 0,
  cpuShare: 0,
})

/** A short hash of the recipe without the contents of its inputs: what stays when a source changes. */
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

function summarise(outcomes: readonly Outcome[]): Estimate {
  const durations: number[] = []
  const peaks: number[] = []
  const disks: number[] = []
  const shares: number[] = []
  // A run that reached a limit took at least that long: it is no sample, but raises the tail until one succeeds.
  let cutMs = 0
  // The size that was not enough, if no run has succeeded since.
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
  const durationMs = durations.length === 0 ? DEFAULT_MS : quantile(durations, 0.5)
  return {
    durationMs,
    durationP90Ms: Math.max(durationMs, cutMs, quantile(durations, 0.9)),
    memoryBytes: Math.min(BYTES_MAX, Math.max(reserved(peaks), 2 * shortBytes)),
    diskBytes: reserved(disks),
    cpuShare: shares.length === 0 ? 1 : quantile(shares, 0.5),
    sampleCount: durations.length,
  }
}

/** The ninth decile and a margin. */
const reserved = (sorted: readonly number[]): number =>
  sorted.length === 0 ? 0 : Math.ceil(quantile(sorted, 0.9) * RESERVE_FACTOR)

/** Keeps the list sorted. A ring has so few outcomes that `toSorted` takes longer to begin. */
function insert(sorted: number[], value: number): void {
  let at = sorted.length
  for (; at > 0 && (sorted[at - 1] ?? 0) > value; at -= 1) sorted[at] = sorted[at - 1] ?? 0
  sorted[at] = value
}

/** The smallest of the sorted values that at least the share `q` of them does not exceed. */
function quantile(sorted: readonly number[], q: number): number {
  return sorted[Math.min(sorted.length - 1, Math.max(0, Math.ceil(sorted.length * q) - 1))] ?? 0
}

/** A run that is far from all others moves an estimate by a bounded step; a lasting change still gets through. */
function clamped(outcome: Outcome, usual: Estimate): Outcome {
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

function sanitised(outcome: Outcome): Outcome {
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
