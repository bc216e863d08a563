/** A table of rows with change numbers, so that a client can ask for what changed after a given number. */

/** Rows that went are remembered so that they can be told; past this, whoever is behind gets everything anew. */
const GONE_MAX = 10_000

export interface News {
  /** All that the reader had before counts no more. */
  readonly isWhole: boolean
  /** JSON by key, in the order of the changes. */
  readonly rows: readonly (readonly [key: string, json: string, seq: number])[]
  readonly gone: readonly string[]
}

export class Changes {
  /** Of the last change; 0 before the first one. */
  seq = 0
  /** Bytes of all rows, about. */
  sizeBytes = 0
  /** The one that changed last is the last one. */
  readonly #rows = new Map<string, { readonly seq: number; readonly json: string }>()
  readonly #gone = new Map<string, number>()
  /** Who knows less than this is told everything. */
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

  /** Drops the row that changed longest ago, without a word: readers drop it by themselves. */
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

  /** `seq` is 0 for who knows nothing. */
  since(seq: number): News {
    const isWhole = seq < this.#toldFrom || seq === 0
    const from = isWhole ? 0 : seq
    const rows: (readonly [string, string, number])[] = []
    for (const [key, { seq: at, json }] of this.#rows) if (at > from) rows.push([key, json, at])
    const gone = isWhole ? [] : [...this.#gone].flatMap(([key, at]) => (at > from ? [key] : []))
    return { isWhole, rows, gone }
  }
}
