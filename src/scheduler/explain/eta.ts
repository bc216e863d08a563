/**
 * Estimates when a waiting job will start, from node capacity and the measured durations of running jobs and of jobs
 * ahead in the queue. Gives no estimate if too few durations were measured.
 */

interface Room {
  readonly cpus: number
  readonly memoryBytes: number
  readonly diskBytes: number
}

export interface EtaNode {
  /** The node's speed relative to the reference machine. */
  readonly speed: number
  readonly free: Room
  readonly capacity: Room
  /** Resources held by running attempts. `endsInMs` is undefined if there is no measurement. */
  readonly running: readonly (Room & { readonly endsInMs: number | undefined })[]
}

/** A job ahead in the queue that competes for the same nodes. */
export interface EtaJob {
  /** Expected duration at speed 1; undefined if there is no measurement. */
  readonly durationMs: number | undefined
  /** Fraction of the job's work charged to these nodes, since it may also run elsewhere. */
  readonly share: number
}

export interface EtaQuery {
  readonly need: Room
  readonly nodes: readonly EtaNode[]
  readonly ahead: readonly EtaJob[]
  /** Whether a job without a measurement takes the median time. Otherwise the estimate does not count on its end. */
  readonly mayGuess?: boolean
}

/** Maximum number of queued jobs to simulate individually; the remaining work is spread evenly. */
const PLACED_MAX = 10_000
/** Minimum fraction of jobs that must have a measured duration. */
const KNOWN_RATIO_MIN = 0.5

/** Returns the expected wait in milliseconds, or undefined if unknown. O((slots + jobs ahead) log slots). */
export function expectedStart({
  need,
  nodes,
  ahead,
  mayGuess = false,
}: EtaQuery): number | undefined {
  const durations = [
    ...ahead.map(({ durationMs }) => durationMs),
    ...nodes.flatMap(({ running }) => running.map(({ endsInMs }) => endsInMs)),
  ]
  const known = durations.filter((duration) => duration !== undefined)
  if (known.length < durations.length * KNOWN_RATIO_MIN) return undefined
  const usualMs = mayGuess ? medianOf(known) : Number.POSITIVE_INFINITY
  const places = new Places()
  for (const node of nodes)
    for (const freeInMs of placesOf(need, node, usualMs))
      places.put({ freeInMs, speed: node.speed })
  if (places.size === 0) return undefined
  for (const { durationMs = usualMs, share } of ahead.slice(0, PLACED_MAX)) {
    if (share === 0) continue
    const place = places.take()
    places.put({ ...place, freeInMs: place.freeInMs + (durationMs * share) / place.speed })
  }
  let beyondMs = 0
  for (const { durationMs = usualMs, share } of ahead.slice(PLACED_MAX))
    if (share > 0) beyondMs += durationMs * share
  const inMs = Math.round(places.take().freeInMs + beyondMs / places.speed)
  return Number.isFinite(inMs) ? inMs : undefined
}

/** Divides the node into slots of size `need` and returns the time until each is free, earliest first. */
function placesOf(need: Room, node: EtaNode, usualMs: number): number[] {
  const inAll = countIn(node.capacity, need)
  const free = { ...node.free }
  const times: number[] = Array.from({ length: Math.min(inAll, countIn(free, need)) }, () => 0)
  const ends = node.running
    .map((attempt) => ({ ...attempt, endsInMs: attempt.endsInMs ?? usualMs / node.speed }))
    .toSorted((a, b) => a.endsInMs - b.endsInMs)
  for (const { endsInMs, cpus, memoryBytes, diskBytes } of ends) {
    free.cpus += cpus
    free.memoryBytes += memoryBytes
    free.diskBytes += diskBytes
    while (times.length < Math.min(inAll, countIn(free, need))) times.push(endsInMs)
  }
  return times
}

/** Returns how many jobs of size `need` fit into the given resources. */
function countIn(room: Room, need: Room): number {
  const counts = [Math.floor(room.cpus / Math.max(1, need.cpus))]
  if (need.memoryBytes > 0) counts.push(Math.floor(room.memoryBytes / need.memoryBytes))
  if (need.diskBytes > 0) counts.push(Math.floor(room.diskBytes / need.diskBytes))
  return Math.max(0, Math.min(...counts))
}

function medianOf(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? 0
}

interface Place {
  readonly freeInMs: number
  readonly speed: number
}

/** A min-heap of execution slots, ordered by the time at which they become free. */
class Places {
  readonly #heap: Place[] = []
  #speed = 0

  get size(): number {
    return this.#heap.length
  }
  /** The summed speed of all slots. */
  get speed(): number {
    return Math.max(0.01, this.#speed)
  }

  put(place: Place): void {
    const heap = this.#heap
    this.#speed += place.speed
    let at = heap.push(place) - 1
    while (at > 0) {
      const parent = (at - 1) >> 1
      if (this.#at(parent) <= place.freeInMs) break
      this.#move(parent, at)
      at = parent
    }
    heap[at] = place
  }

  /** Removes and returns the slot that is free first. The heap must not be empty. */
  take(): Place {
    const heap = this.#heap
    const [first] = heap
    const last = heap.pop()
    if (first === undefined || last === undefined) throw new Error('no place is left')
    this.#speed -= first.speed
    if (heap.length === 0) return first
    let at = 0
    for (;;) {
      let child = 2 * at + 1
      if (child >= heap.length) break
      if (child + 1 < heap.length && this.#at(child + 1) < this.#at(child)) child += 1
      if (this.#at(child) >= last.freeInMs) break
      this.#move(child, at)
      at = child
    }
    heap[at] = last
    return first
  }

  #at(at: number): number {
    return this.#heap[at]?.freeInMs ?? Number.POSITIVE_INFINITY
  }
  #move(from: number, to: number): void {
    const place = this.#heap[from]
    if (place !== undefined) this.#heap[to] = place
  }
}
