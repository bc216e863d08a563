/**
 * Estimates a job's duration, memory, disk and CPU use from past runs. Durations are normalized to speed 1.
 *
 * Recent outcomes are kept by exact key (name and recipe, without input contents) and by name. The jobs of graphs are
 * also in the much larger package history, and those of Nix and Guix only there, since their recipes never repeat. An
 * unknown job gets the median of all jobs, or a fixed default. Emulated runs are tracked separately, because the slowdown varies widely by program;
 * it is assumed only until both kinds were measured.
 *
 * This is durable state: `State.evolve` builds it from journal records, and compaction writes a snapshot.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { SortedSlidingWindow } from '../../base/sorted-sliding-window.ts'
import { sha256 } from '../../wire/core/digest.ts'
import {
  isBigParallel,
  NIX_STORE_BUILDER,
  readsJobCountOnce,
  type Derivation,
} from '../../wire/jobs/derivation.ts'
import { RUNS_PER_ESTIMATE_MAX } from '../../wire/work/journal-records.ts'
import { NO_COMPILES, type CompileHistory, type CompileRun } from './compile-history.ts'
import { PackageHistory, packageKeysOf, type PackageKeys } from './package-history.ts'
import {
  CLAMP_COUNT_MIN,
  clamped,
  DEFAULT_JOB_DURATION_MS,
  quantile,
  sanitised,
  summarise,
  type Estimate,
  type RunMeasurement,
} from './run-summary.ts'

/** Assumed speed of emulation relative to native, until measured. QEMU runs compilers 10 to 30 times slower. */
export const EMULATION_SPEED = 0.05

/** Maximum number of keys, exact and by name; the least recently updated is evicted. */
export const ESTIMATE_KEYS_MAX = 10_000
/** Maximum number of keys that one run is recorded under; a shared job may have several names. */
const KEYS_PER_RUN_MAX = 8
/** Number of recent durations, across all jobs, used to estimate an unknown job. */
const ALL_OUTCOMES_MAX = 256
/** Maximum number of recipe characters hashed into a key; recipes that differ only later share estimates. */
const RECIPE_CHARS_MAX = 64 * 1024
const NAME_CHARS_MAX = 128
/** The suffix that `derivedId` adds to make names unique in an open request. It changes with every source edit. */
const UNIQUE_ENDING = /-[2-9a-hjkmnp-tv-z]{10}$/

interface Ring {
  /** Outcomes of recent runs, oldest first. */
  readonly outcomes: RunMeasurement[]
  /** Summary of `outcomes`, computed lazily. */
  estimate: Estimate | undefined
}

/** The keys of a derivation's run history, and its cached estimate, which is read several times per grant. */
interface Keys {
  /** Undefined for a job that is recorded only in the package history. */
  readonly exact: string | undefined
  readonly name: string
  /** Undefined for a job of an open request, such as a compile. */
  readonly package: PackageKeys | undefined
  /** Where the package history keeps the memory per parallel job of one that is no package. */
  readonly recipe: PackageKeys | undefined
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
  readonly #packages = new PackageHistory()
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
    const known =
      other.sampleCount > 0 ? other : isBigParallel(derivation) ? UNKNOWN_BIG : this.#ofAll()
    const factor =
      other.sampleCount > 0 && !isEmulated ? EMULATION_SPEED : isEmulated ? 1 / EMULATION_SPEED : 1
    // Out-of-memory failures provide a memory estimate even without duration samples.
    const memoryBytes = Math.max(known.memoryBytes, own.memoryBytes, other.memoryBytes)
    const bytesPerJob = own.bytesPerJob ?? other.bytesPerJob
    if (factor === 1 && memoryBytes === known.memoryBytes && bytesPerJob === undefined) return known
    const { scaling: _ofOtherKind, ...rest } = known
    return {
      ...rest,
      memoryBytes,
      ...(bytesPerJob !== undefined && { bytesPerJob }),
      durationMs: Math.max(1, known.durationMs * factor),
      durationP90Ms: Math.max(1, known.durationP90Ms * factor),
    }
  }

  /** Whether a native run of the derivation or of its package is known to have succeeded. */
  hasSucceeded(derivation: Derivation): boolean {
    return this.#learntOf(derivation, false).sampleCount > 0
  }

  compilesOf(derivation: Derivation, isEmulated: boolean): CompileHistory {
    const keys = this.#keysOf(derivation, isEmulated).package
    return keys === undefined ? NO_COMPILES : this.#packages.compilesOf(keys)
  }

  /** Like `learn`, for the builders that read their job count once. */
  learnCompiles(derivations: readonly Derivation[], run: CompileRun, isEmulated: boolean): void {
    const packages = new Map<string, PackageKeys>()
    for (const derivation of derivations.filter(readsJobCountOnce).slice(0, KEYS_PER_RUN_MAX)) {
      const keys = this.#keysOf(derivation, isEmulated).package
      if (keys !== undefined) packages.set(keys.any, keys)
    }
    for (const keys of packages.values()) this.#packages.addCompiles(keys, run)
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

  /** With no samples, only the memory is meaningful. */
  #learntUnder(keys: Keys): Estimate {
    const ofPackage = keys.package && this.#packages.find(keys.package)
    // Versions up to 0.6 recorded all jobs among the recent ones.
    if (keys.exact === undefined && ofPackage !== undefined && ofPackage.sampleCount > 0)
      return ofPackage
    const recent = this.#recentUnder(keys)
    const known =
      ofPackage === undefined || recent.sampleCount > 0
        ? recent
        : { ...ofPackage, memoryBytes: Math.max(ofPackage.memoryBytes, recent.memoryBytes) }
    const { bytesPerJob } = (keys.recipe ? this.#packages.find(keys.recipe) : ofPackage) ?? {}
    return bytesPerJob === undefined ? known : { ...known, bytesPerJob }
  }

  /** Looks up the estimate by recipe hash, then by derivation name. */
  #recentUnder({ exact, name }: Keys): Estimate {
    const own = exact === undefined ? undefined : this.#estimateOf(exact)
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
    const keys = new Set<string>()
    const packages = new Map<string, [PackageKeys, RunMeasurement]>()
    for (const derivation of derivations) {
      const { exact, name, recipe, package: ofPackage } = this.#keysOf(derivation, isEmulated)
      // A lack of memory says nothing about other recipes with the same name, such as run-sh. It does about a package.
      const isOfName = sane.kind !== 'memory'
      if (exact !== undefined) keys.add(exact)
      if (exact !== undefined && isOfName) keys.add(name)
      if (ofPackage && exact === undefined) packages.set(ofPackage.any, [ofPackage, sane])
      else if (ofPackage && isOfName) packages.set(ofPackage.any, [ofPackage, ofRecentRun(sane)])
      if (recipe && sane.bytesPerJob !== undefined) packages.set(recipe.any, [recipe, sane])
      if (Math.max(keys.size, packages.size) >= KEYS_PER_RUN_MAX) break
    }
    for (const key of keys) this.#add(key, ofRecentRun(sane))
    for (const [each, run] of packages.values()) this.#packages.add(each, run)
    this.#version += 1
    this.#hasEmulated ||= isEmulated
    if (sane.kind === 'done' && !isEmulated) this.#addToAll([sane.durationMs])
  }

  /** Yields all outcomes in the order in which to restore them: least recently updated key first. */
  *snapshot(): Generator<readonly [key: string, outcomes: readonly RunMeasurement[]]> {
    const all = this.#all.inOrder
    for (let at = 0; at < all.length; at += RUNS_PER_ESTIMATE_MAX)
      yield [ALL_KEY, all.slice(at, at + RUNS_PER_ESTIMATE_MAX).map(durationAlone)]
    for (const [key, { outcomes }] of this.#rings) yield [key, outcomes]
  }

  /** Like `snapshot`, for the package history. */
  snapshotPackages(): Iterable<[key: string, runs: readonly number[]]> {
    return this.#packages.snapshot()
  }

  restorePackage(key: string, runs: readonly number[]): void {
    this.#version += 1
    this.#hasEmulated ||= key[1] === EMULATED
    this.#packages.restore(key, runs)
  }

  clear(): void {
    this.#version += 1
    this.#packages.clear()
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
      keys = { native: keysOf(derivation, false), emulated: undefined }
      this.#keys.set(derivation, keys)
    }
    if (!isEmulated) return keys.native
    keys.emulated ??= keysOf(derivation, true)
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

/** A package that asks for `big-parallel` is assumed to take ten minutes on 16 CPUs, until it has been built. */
const UNKNOWN_BIG: Estimate = {
  ...NOTHING_LEARNT,
  durationMs: 600_000,
  durationP90Ms: 600_000,
  cpuShare: 13,
  scaling: { serialMs: 120_000, parallelMs: 16 * 480_000 },
}

/** Returns the name under which a derivation's runs are remembered. */
export function packageNameIn(derivation: Derivation): string {
  const isOfStore = derivation.builder === NIX_STORE_BUILDER
  const name = isOfStore ? storeNameOf(derivation) : derivation.name.replace(UNIQUE_ENDING, '')
  return name.slice(0, NAME_CHARS_MAX)
}

function keysOf(derivation: Derivation, isEmulated: boolean): Keys {
  const prefix = isEmulated ? EMULATED : ''
  const isOfStore = derivation.builder === NIX_STORE_BUILDER
  const shown = packageNameIn(derivation)
  const isPackage = isOfStore || readsJobCountOnce(derivation)
  const digest = isPackage ? undefined : reducedKey(derivation)
  const isOfGraph = isPackage || !UNIQUE_ENDING.test(derivation.name)
  return {
    exact: digest && `${prefix}x ${digest} n ${shown}`,
    name: `${prefix}n ${shown}`,
    package: isOfGraph ? packageKeysOf(shown, isEmulated) : undefined,
    recipe: isOfGraph && digest ? packageKeysOf(`/${digest}`, isEmulated) : undefined,
    learnt: NOTHING_LEARNT,
    version: -1,
  }
}

/** A graph of Nix or Guix tells equal names apart by the first letters of the hash in the path of their `.drv` file. */
function storeNameOf({ name, where = '' }: Derivation): string {
  const [, bare, hash] = /^(.*)-([0-9a-z]{8})$/.exec(name) ?? []
  return bare !== undefined && where.includes(`/${hash}`) ? bare : name
}

/** Leaves out what the snapshot of recent runs cannot hold, so that a restart changes no estimate. */
const ofRecentRun = ({
  kind,
  durationMs,
  memoryBytes,
  diskBytes,
  cpuShare,
}: RunMeasurement): RunMeasurement => ({
  kind,
  durationMs,
  memoryBytes,
  diskBytes,
  cpuShare,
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
