/** The history of sets in etcd, with one key for each row. The leader reads its own copy. */
import { SET_ROWS_PREFIX, type RowChanges, type SetRows } from '../state/durable-state.ts'
import { prefixEndOf, type EtcdMutation } from './etcd-space.ts'
import { transactionsOf, type Term } from './term.ts'

export const DELETE_SET_ROWS: EtcdMutation = {
  delete: SET_ROWS_PREFIX,
  end: prefixEndOf(SET_ROWS_PREFIX),
}

export class EtcdSetRows implements SetRows {
  readonly #term: Term

  constructor(term: Term) {
    this.#term = term
  }

  async range(prefix: string): Promise<[string, Uint8Array][]> {
    const start = SET_ROWS_PREFIX + prefix
    const found: [string, Uint8Array][] = []
    for (const [key, value] of this.#term.rows)
      if (key.startsWith(start)) found.push([key.slice(SET_ROWS_PREFIX.length), value])
    return found.toSorted(([a], [b]) => (a < b ? -1 : 1))
  }

  async write(changes: RowChanges): Promise<void> {
    const mutations = [...changes].flatMap(([name, value]): EtcdMutation[] => {
      const key = SET_ROWS_PREFIX + name
      if (value !== null) return [{ put: key, value }]
      return this.#term.rows.has(key) ? [{ delete: key }] : []
    })
    if (mutations.length > 0)
      for (const some of transactionsOf(mutations)) await this.#term.write(some)
  }

  async [Symbol.asyncDispose](): Promise<void> {}
}
