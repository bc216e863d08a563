/** The history of sets in Level. A root that has no sets has no such database. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import { LevelReopener } from '../../store/level-reopener.ts'
import { openLevel, type Database } from '../../store/open-level.ts'
import type { RowChanges, SetRows } from './durable-state.ts'

export const SETS_DIRECTORY = 'sets'

export class LevelSetRows implements SetRows {
  readonly #directory: string
  /** A write may reopen the database, so reads wait for their turn too. */
  readonly #queue = new SerialQueue()
  #open: { readonly db: Database; readonly reopener: LevelReopener } | undefined
  #isClosed = false

  constructor(data: string) {
    this.#directory = join(data, SETS_DIRECTORY)
  }

  async #opened(): Promise<{ readonly db: Database; readonly reopener: LevelReopener }> {
    if (this.#isClosed) throw new MeshError('MESH0108', 'the node is stopping')
    if (this.#open !== undefined) return this.#open
    const db = await openLevel({
      directory: this.#directory,
      holds: 'the history of sets',
      without: 'the root then has no sets',
    })
    return (this.#open = { db, reopener: new LevelReopener(db) })
  }

  range(prefix: string): Promise<[string, Uint8Array][]> {
    return this.#queue.run(async () => {
      if (this.#open === undefined && !existsSync(this.#directory)) return []
      const { db } = await this.#opened()
      const bounds = { gte: Buffer.from(prefix), lt: Buffer.from(`${prefix}\x7f`) }
      const rows = await db.iterator(bounds).all()
      return rows.map(([key, value]) => [Buffer.from(key).toString(), value])
    })
  }

  write(changes: RowChanges): Promise<void> {
    return this.#queue.run(async () => {
      if (changes.size === 0) return
      const { db, reopener } = await this.#opened()
      await reopener.write(() => {
        const batch = db.batch()
        for (const [key, value] of changes)
          if (value === null) batch.del(Buffer.from(key))
          else batch.put(Buffer.from(key), value)
        return batch.write({ sync: true })
      })
    })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#queue.run(async () => {
      this.#isClosed = true
      await this.#open?.db.close()
    })
  }
}
