/**
 * Processors of this node that local builds have taken: `mesh jobserver` registers here.
 *
 * Local builds share the machine with the builds of the mesh, which go down to one processor each to make room. The
 * order in which they came makes no difference. The share of a local build is never below one, since it runs anyway.
 */
import { MeshError } from '../../base/errors.ts'

/** Local builds at one time; further ones are refused. */
const TAKERS_MAX = 64

export interface TakerOptions {
  /** The most that the build can use. */
  readonly cpus: number
  /** The root of the build's processes, whose processor time the policy does not count as use by others. */
  readonly pid?: number | undefined
  /** Called with each new share until the `Taking` is disposed of. */
  readonly onShare?: (cpus: number) => void
}

/** The share of one local build. Disposing of it gives the processors back. */
export interface Taking extends Disposable {
  /** Processors that the build should use now, at least one. */
  readonly cpus: number
  /** Sets the most that the build can use from now on. */
  want(cpus: number): void
}

export interface LocalTakers {
  /** Throws MESH0211 beyond the limit of local builds. */
  take(options: TakerOptions): Taking
}

class Taker {
  wanted: number
  cpus = 1
  readonly pid: number | undefined
  readonly onShare: ((cpus: number) => void) | undefined

  constructor({ cpus, pid, onShare }: TakerOptions) {
    this.pid = pid
    this.wanted = atLeastOne(cpus)
    this.onShare = onShare
  }
}

/** The side of the node, which sets how many processors there are. */
export class TakerPool implements LocalTakers {
  readonly #takers = new Set<Taker>()
  #onChange: () => void = () => undefined
  #slots: number
  #builds = 0

  /** `slots` is the number of processors for builds of both kinds. */
  constructor(slots: number) {
    this.#slots = slots
  }

  /** `listener` is called when `taken` may have changed. */
  follow(listener: () => void): void {
    this.#onChange = listener
  }

  /** Processors that local builds have. */
  get taken(): number {
    let taken = 0
    for (const { cpus } of this.#takers) taken += cpus
    return taken
  }

  /** Roots of the processes of local builds, where known. */
  get pids(): number[] {
    return [...this.#takers].flatMap(({ pid }) => pid ?? [])
  }

  take(options: TakerOptions): Taking {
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

  /** `slots` is the number of processors for builds of both kinds, `builds` the number of running builds of the mesh. */
  setPool(slots: number, builds: number): void {
    if (slots === this.#slots && builds === this.#builds) return
    this.#slots = slots
    this.#builds = builds
    this.#share()
  }

  /** `newcomer` is not called back: `take` returns its share. */
  #share(newcomer?: Taker): void {
    const takers = [...this.#takers]
    const before = takers.map(({ cpus }) => cpus)
    const shares = sharesOf(
      this.#slots,
      this.#builds,
      takers.map(({ wanted }) => wanted),
    )
    for (const [at, taker] of takers.entries()) taker.cpus = shares[at] ?? 1
    this.#onChange()
    for (const [at, taker] of takers.entries())
      if (taker !== newcomer && taker.cpus !== before[at]) taker.onShare?.(taker.cpus)
  }
}

/**
 * Gives one of `slots` processors to each of `builds` and divides the rest equally. A share is at least one, and at most
 * what is wanted.
 */
export function sharesOf(slots: number, builds: number, wanted: readonly number[]): number[] {
  const shares = wanted.map(() => 1)
  let left = Math.max(0, slots - builds - wanted.length)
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
