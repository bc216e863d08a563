/** Splits a graph of Nix or Guix that is too large for one request into parts, and runs independent parts at once. */
import type { Clock } from '../base/clock.ts'
import { MeshError } from '../base/errors.ts'
import { withTimeoutFallback } from '../base/timeout-fallback.ts'
import { DERIVATIONS_MAX, type Derivation, type Graph } from '../wire/jobs/derivation.ts'
import { API_BODY_BYTES_MAX } from '../wire/work/work-messages.ts'

/** Maximum JSON size of one request's derivations, leaving space for the rest of the request body. */
const PART_BYTES_MAX = API_BODY_BYTES_MAX - 1024 * 1024
const PARTS_AT_ONCE = 8
/** While no part ends, the rest is planned again at this interval, with the outputs that exist by then. */
const REPLAN_MS = 300_000

export interface GraphPart {
  /** Has no derivations if all the remaining ones wait for earlier parts. */
  readonly graph: Graph
  /** Number of derivations that are left for later parts. */
  readonly laterCount: number
}

/** For each store path that an earlier part outputs, the state of that part. A failed part stays unfinished. */
export type EarlierOutputs = ReadonlyMap<string, 'done' | 'unfinished'>

const outputPathsOf = ({ outputs, env }: Derivation): string[] =>
  outputs.flatMap((name) => env[name] ?? [])

/** Collects the derivations of one part, which are offered in dependency order. */
export class PartCollector {
  readonly derivations: Derivation[] = []
  readonly #later = new Set<string>()
  readonly #earlier: EarlierOutputs
  #freeBytes: number
  #isFull = false

  constructor(earlier: EarlierOutputs, bytesMax = PART_BYTES_MAX) {
    this.#earlier = earlier
    this.#freeBytes = bytesMax
  }

  get laterCount(): number {
    return this.#later.size
  }

  /** Leaves a derivation for later, and returns true, if the part is full or the derivation waits for another part. */
  defers(name: string, outputPaths: readonly string[], inputs: Derivation['inputs']): boolean {
    const isLater =
      this.#isFull ||
      outputPaths.some((path) => this.#earlier.get(path) === 'unfinished') ||
      Object.values(inputs).some(
        (input) => input.kind === 'output' && this.#later.has(input.derivation),
      )
    if (isLater) this.#later.add(name)
    return isLater
  }

  /** Adds those of the derivations that need not be left for later. */
  offer(derivations: readonly Derivation[]): void {
    for (const derivation of derivations)
      if (!this.defers(derivation.name, outputPathsOf(derivation), derivation.inputs))
        this.addTogether([derivation])
  }

  /** Adds all of the derivations, or leaves all for later if they do not fit. */
  addTogether(group: readonly Derivation[]): void {
    for (const derivation of group)
      this.#freeBytes -= JSON.stringify(derivation).length + derivation.name.length
    const { length } = this.derivations
    this.#isFull ||= length > 0 && (this.#freeBytes < 0 || length + group.length > DERIVATIONS_MAX)
    for (const derivation of group)
      if (this.#isFull) this.#later.add(derivation.name)
      else this.derivations.push(derivation)
  }
}

interface PartRunner<Part extends GraphPart> {
  readonly clock: Clock
  readonly plan: (earlier: EarlierOutputs) => Promise<Part>
  /** Builds a part until `signal` aborts. After `failed`, all that does not depend on the failure is still built. */
  readonly build: (part: Part, signal: AbortSignal) => Promise<'done' | 'failed' | 'stop'>
}

/**
 * Builds all parts but the last, and returns that one; undefined if a part was not built. Throws MESH0501 if the outputs
 * of a part are lost.
 */
export async function buildLeadingParts<Part extends GraphPart>({
  clock,
  plan,
  build,
}: PartRunner<Part>): Promise<Part | undefined> {
  const earlier = new Map<string, 'done' | 'unfinished'>()
  const running = new Set<Promise<void>>()
  const errors: unknown[] = []
  const stop = new AbortController()
  let hasFailed = false
  const start = (part: Part): void => {
    const paths = part.graph.derivations.flatMap(outputPathsOf)
    if (paths.every((path) => earlier.has(path)))
      throw new MeshError('MESH0501', 'no node has the outputs of the previous request')
    for (const path of paths) earlier.set(path, 'unfinished')
    const building = build(part, stop.signal)
      .catch((error: unknown) => void errors.push(error))
      .then((end) => {
        running.delete(building)
        hasFailed ||= end !== 'done'
        if (end === 'done') for (const path of paths) earlier.set(path, 'done')
        else if (end !== 'failed') stop.abort()
      })
    running.add(building)
  }
  try {
    while (!stop.signal.aborted) {
      // A part may end during the planning, which must not see half of that.
      const awaited = [...running]
      const part = await plan(new Map(earlier))
      if (stop.signal.aborted) break
      if (part.laterCount === 0) {
        await Promise.all(running)
        if (hasFailed) break
        return part
      }
      if (part.graph.derivations.length > 0) start(part)
      else if (awaited.length === 0) break
      else
        await withTimeoutFallback(clock, Promise.race(awaited), {
          limitMs: REPLAN_MS,
          late: undefined,
        })
      if (running.size === PARTS_AT_ONCE) await Promise.race(running)
    }
  } finally {
    stop.abort()
    await Promise.all(running)
  }
  if (errors.length > 0) throw errors[0]
  return undefined
}
