/**
 * Indexes the nodes of one kind by free capacity, in a segment tree of maxima, so that searches and updates need not
 * scan all nodes.
 *
 * New nodes reuse vacated array positions. Ties go to the lowest position, so results are deterministic.
 */

export interface ResourceAmounts {
  readonly cpus: number
  readonly memoryBytes: number
  readonly diskBytes: number
}

/** Column offsets in a row: free resources, free CPU fraction, used CPU fraction and total capacity. */
const FREE = 0
const SHARE = 3
const TAKEN = 4
const CAPACITY = 5
const MEMORY = 1
const COLUMNS = 8
const CLOSED: ResourceAmounts = { cpus: -1, memoryBytes: -1, diskBytes: -1 }

export class CapacityIndex<T> {
  /** The tree's rows. Position `p` is row `#leafCount + p`; an inner row holds its children's column-wise maxima. */
  #values = new Float64Array(2 * COLUMNS).fill(-1)
  #leafCount = 1
  readonly #members: (T | undefined)[] = []
  readonly #freePlaces: number[] = []
  /** Number of tree rows that `best` and `some` have visited. Tests use it to measure cost. */
  visitCount = 0

  get size(): number {
    return this.#members.length - this.#freePlaces.length
  }

  /** The largest total CPU count of any indexed node, or -1 if the index is empty. */
  get largestCpus(): number {
    return this.#value(1, CAPACITY)
  }

  add(member: T): number {
    const place = this.#freePlaces.pop() ?? this.#members.length
    this.#members[place] = member
    if (place >= this.#leafCount) this.#grow()
    return place
  }

  remove(place: number): void {
    this.set(place, undefined, CLOSED)
    this.#members[place] = undefined
    this.#freePlaces.push(place)
  }

  /** Updates an indexed node's resources. `free` is undefined while the node accepts no jobs. */
  set(place: number, free: ResourceAmounts | undefined, capacity: ResourceAmounts): void {
    const room = free ?? CLOSED
    const share = free === undefined ? undefined : freeCpuFractionOf(free, capacity)
    let at = this.#leafCount + place
    const row = at * COLUMNS
    this.#write(row + FREE, room)
    this.#values[row + SHARE] = share ?? -1
    // Clamp at 0, because -1 marks an unavailable node.
    this.#values[row + TAKEN] = share === undefined ? -1 : Math.max(0, 1 - share)
    this.#write(row + CAPACITY, capacity)
    for (at >>= 1; at >= 1; at >>= 1) if (!this.#sum(at)) return
  }

  /**
   * Returns the member with the largest (or, for `tightest`, smallest) free CPU fraction among those that fit `need`
   * and pass `accepts`. `share` is the value that was compared.
   */
  best(
    need: ResourceAmounts,
    accepts?: (member: T) => boolean,
    which: 'roomiest' | 'tightest' = 'roomiest',
  ): { readonly member: T; readonly place: number; readonly share: number } | undefined {
    const column = which === 'roomiest' ? SHARE : TAKEN
    let best: { member: T; place: number; share: number } | undefined
    const visit = (at: number, firstPlace: number, count: number): void => {
      this.visitCount += 1
      if (!this.#fits(at, need, FREE)) return
      const share = this.#value(at, column)
      if (
        best !== undefined &&
        (share < best.share || (share === best.share && firstPlace > best.place))
      )
        return
      if (count === 1) {
        const member = this.#members[firstPlace]
        if (member !== undefined && accepts?.(member) !== false)
          best = { member, place: firstPlace, share }
        return
      }
      const half = count >> 1
      const left = 2 * at
      // Visit the better half first, so that the other can usually be pruned.
      if (this.#value(left + 1, column) > this.#value(left, column)) {
        visit(left + 1, firstPlace + half, half)
        visit(left, firstPlace, half)
      } else {
        visit(left, firstPlace, half)
        visit(left + 1, firstPlace + half, half)
      }
    }
    visit(1, 0, this.#leafCount)
    return best
  }

  /** Returns up to `count` indexed nodes whose total capacity covers `need`. */
  some(need: ResourceAmounts, count: number, accepts?: (member: T) => boolean): T[] {
    const found: T[] = []
    const visit = (at: number, firstPlace: number, width: number): void => {
      this.visitCount += 1
      if (found.length >= count || !this.#fits(at, need, CAPACITY)) return
      if (width === 1) {
        const member = this.#members[firstPlace]
        if (member !== undefined && accepts?.(member) !== false) found.push(member)
        return
      }
      const half = width >> 1
      visit(2 * at, firstPlace, half)
      visit(2 * at + 1, firstPlace + half, half)
    }
    visit(1, 0, this.#leafCount)
    return found
  }

  /** Returns the largest total memory among nodes with enough CPUs and disk for `need`. */
  largestMemory(need: Omit<ResourceAmounts, 'memoryBytes'>): number {
    let most = 0
    const visit = (at: number, width: number): void => {
      const memory = this.#value(at, CAPACITY + MEMORY)
      if (memory <= most || !this.#fits(at, { ...need, memoryBytes: 0 }, CAPACITY)) return
      if (width === 1) {
        most = memory
        return
      }
      visit(2 * at, width >> 1)
      visit(2 * at + 1, width >> 1)
    }
    visit(1, this.#leafCount)
    return most
  }

  #write(first: number, { cpus, memoryBytes, diskBytes }: ResourceAmounts): void {
    this.#values[first] = cpus
    this.#values[first + 1] = memoryBytes
    this.#values[first + 2] = diskBytes
  }

  #value(at: number, column: number): number {
    return this.#values[at * COLUMNS + column] ?? -1
  }

  #fits(at: number, need: ResourceAmounts, first: typeof FREE | typeof CAPACITY): boolean {
    const row = at * COLUMNS + first
    return (
      (this.#values[row] ?? -1) >= need.cpus &&
      (this.#values[row + 1] ?? -1) >= need.memoryBytes &&
      (this.#values[row + 2] ?? -1) >= need.diskBytes
    )
  }

  /** Recomputes an inner segment tree row from its children. Returns whether the row changed. */
  #sum(at: number): boolean {
    let isChanged = false
    for (let column = 0; column < COLUMNS; column += 1) {
      const left = this.#values[2 * at * COLUMNS + column] ?? -1
      const right = this.#values[(2 * at + 1) * COLUMNS + column] ?? -1
      const most = left > right ? left : right
      const own = at * COLUMNS + column
      if (this.#values[own] === most) continue
      this.#values[own] = most
      isChanged = true
    }
    return isChanged
  }

  #grow(): void {
    const before = this.#values
    const count = this.#leafCount
    this.#leafCount = 2 * count
    this.#values = new Float64Array(4 * count * COLUMNS).fill(-1)
    this.#values.set(before.subarray(count * COLUMNS), this.#leafCount * COLUMNS)
    for (let at = this.#leafCount - 1; at >= 1; at -= 1) this.#sum(at)
  }
}

export function freeCpuFractionOf(free: ResourceAmounts, capacity: ResourceAmounts): number {
  return free.cpus / Math.max(1, capacity.cpus)
}
