/** A table of rows with change numbers, so that a client can ask for what changed after a given number. */

/** Maximum number of tombstones. Beyond it they are dropped, and lagging readers get a full snapshot. */
const GONE_MAX = 10_000

export interface RowDelta {
  /** Whether this is a full snapshot that replaces the reader's rows. */
  readonly isWhole: boolean
  /** The changed rows, oldest change first. */
  readonly rows: readonly (readonly [key: string, json: string, seq: number])[]
  readonly gone: readonly string[]
}

export class VersionedRows {
  /** Sequence number of the last change; initially 0. */
  seq = 0
  sizeBytes = 0
  /** Rows by key, most recently changed last. */
  readonly #rows = new Map<string, { readonly seq: number; readonly json: string }>()
  readonly #gone = new Map<string, number>()
  /** Sequence number below which a reader needs a full snapshot. */
  #toldFrom = 0

  set(key: string, json: string): void {
    const known = this.#rows.get(key)
    if (known?.json === json) return
    this.#rows.delete(key)
    this.#gone.delete(key)
    this.#rows.set(key, { seq: ++this.seq, json })
    this.sizeBytes += json.length - (known?.json.length ?? 0)
  }

  delete(key: string): void {
    const known = this.#rows.get(key)
    if (known === undefined) return
    this.#rows.delete(key)
    this.sizeBytes -= known.json.length
    this.#gone.set(key, ++this.seq)
    if (this.#gone.size <= GONE_MAX) return
    this.#gone.clear()
    this.#toldFrom = this.seq
  }

  /** Drops the least recently changed row without a tombstone; readers evict it themselves. */
  forgetOldest(): void {
    const [oldest] = this.#rows
    if (oldest === undefined) return
    this.#rows.delete(oldest[0])
    this.sizeBytes -= oldest[1].json.length
  }

  get size(): number {
    return this.#rows.size
  }

  keys(): IterableIterator<string> {
    return this.#rows.keys()
  }

  /** Returns the changes after `seq`, or a full snapshot for 0. */
  since(seq: number): RowDelta {
    const isWhole = seq < this.#toldFrom || seq === 0
    const from = isWhole ? 0 : seq
    const rows: (readonly [string, string, number])[] = []
    for (const [key, { seq: at, json }] of this.#rows) if (at > from) rows.push([key, json, at])
    const gone = isWhole ? [] : [...this.#gone].flatMap(([key, at]) => (at > from ? [key] : []))
    return { isWhole, rows, gone }
  }
}
