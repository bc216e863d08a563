/**
 * CPUs reserved by local builds, which register through `mesh jobserver`.
 *
 * Local builds take priority over mesh builds, which shrink to one CPU each, regardless of which started first. A local
 * build always gets at least one CPU, since it runs anyway.
 */
import { MeshError } from '../../base/errors.ts'

/** Maximum number of concurrent local builds; further ones are rejected. */
const TAKERS_MAX = 64

export interface LocalBuildOptions {
  /** Maximum number of CPUs that the build can use. */
  readonly cpus: number
  /** Root of the build's process tree, whose CPU time is not counted as load from other programs. */
  readonly pid?: number | undefined
  /** Called with each new share until the `CpuReservation` is disposed of. */
  readonly onShare?: (cpus: number) => void
}

/** The CPU share of one local build. Disposing of it releases the CPUs. */
export interface CpuReservation extends Disposable {
  /** Number of CPUs that the build should use now; at least one. */
  readonly cpus: number
  /** Updates the maximum number of CPUs that the build can use. */
  want(cpus: number): void
}

export interface LocalBuildCpus {
  /** Registers a local build. Throws MESH0211 if there are too many. */
  take(options: LocalBuildOptions): CpuReservation
}

class Taker {
  wanted: number
  cpus = 1
  readonly pid: number | undefined
  readonly onShare: ((cpus: number) => void) | undefined

  constructor({ cpus, pid, onShare }: LocalBuildOptions) {
    this.pid = pid
    this.wanted = atLeastOne(cpus)
    this.onShare = onShare
  }
}

export class LocalBuildCpuPool implements LocalBuildCpus {
  readonly #takers = new Set<Taker>()
  #onChange: () => void = () => undefined
  #cpuCount: number
  #builds = 0

  /** `cpuCount` is the total number of CPUs for local and mesh builds. */
  constructor(cpuCount: number) {
    this.#cpuCount = cpuCount
  }

  /** `listener` is called when `taken` may have changed. */
  follow(listener: () => void): void {
    this.#onChange = listener
  }

  /** Number of CPUs reserved by local builds. */
  get taken(): number {
    let taken = 0
    for (const { cpus } of this.#takers) taken += cpus
    return taken
  }

  /** Root PIDs of the local builds, where known. */
  get pids(): number[] {
    return [...this.#takers].flatMap(({ pid }) => pid ?? [])
  }

  take(options: LocalBuildOptions): CpuReservation {
    if (this.#takers.size >= TAKERS_MAX)
      throw new MeshError('MESH0211', `${TAKERS_MAX} local builds have taken CPUs already`, {
        hints: ['run it with a fixed number of jobs: mesh jobserver --no-daemon -j N'],
      })
    const taker = new Taker(options)
    this.#takers.add(taker)
    this.#share(taker)
    return {
      get cpus() {
        return taker.cpus
      },
      want: (cpus) => {
        taker.wanted = atLeastOne(cpus)
        if (this.#takers.has(taker)) this.#share()
      },
      [Symbol.dispose]: () => {
        if (this.#takers.delete(taker)) this.#share()
      },
    }
  }

  /** Updates the total number of CPUs (`cpuCount`) and the number of running mesh builds. */
  setPool(cpuCount: number, builds: number): void {
    if (cpuCount === this.#cpuCount && builds === this.#builds) return
    this.#cpuCount = cpuCount
    this.#builds = builds
    this.#share()
  }

  /** Redivides the CPUs among local builds and notifies them, except the build that is just registering. */
  #share(newcomer?: Taker): void {
    const takers = [...this.#takers]
    const before = takers.map(({ cpus }) => cpus)
    const shares = divideCpusAmongBuilds(
      this.#cpuCount,
      this.#builds,
      takers.map(({ wanted }) => wanted),
    )
    for (const [at, taker] of takers.entries()) taker.cpus = shares[at] ?? 1
    this.#onChange()
    for (const [at, taker] of takers.entries())
      if (taker !== newcomer && taker.cpus !== before[at]) taker.onShare?.(taker.cpus)
  }
}

/** Reserves one CPU per mesh build and divides the rest equally. Each share is between one and its `wanted` value. */
export function divideCpusAmongBuilds(
  cpuCount: number,
  builds: number,
  wanted: readonly number[],
): number[] {
  const shares = wanted.map(() => 1)
  let left = Math.max(0, cpuCount - builds - wanted.length)
  for (let isServed = true; isServed && left > 0;) {
    isServed = false
    for (const [at, want] of wanted.entries()) {
      const has = shares[at] ?? 1
      if (has >= want || left === 0) continue
      shares[at] = has + 1
      left -= 1
      isServed = true
    }
  }
  return shares
}

const atLeastOne = (cpus: number): number => Math.max(1, Math.floor(cpus))
