/**
 * Recovers a Level database from a full disk. After a failed write, LevelDB rejects further writes, and anything
 * appended after a torn record is lost on restart. So writes resume only after a reopen, which needs free space.
 */
import { MeshError, messageOf } from '../base/errors.ts'
import { diskSpace } from '../io/fs/disk-space.ts'
import { openStandby, removeStandby } from './level-standby.ts'
import type { Database } from './open-level.ts'

/** Free disk space needed to reopen the database and run its first compaction. */
const ROOM_BYTES = 8 * 1024 * 1024
/** LevelDB's errors have only the text of ENOSPC or EDQUOT. */
const NO_SPACE = /No space left on device|quota exceeded/i

interface ReopenerOptions {
  /** Reads go on while the database is reopened, and its writes can be repeated. */
  readonly isCache?: boolean
}

export class LevelReopener {
  readonly #db: Database
  readonly #isCache: boolean
  readonly #reads = new Set<Promise<unknown>>()
  #standby: Database | undefined
  #failure: unknown

  constructor(db: Database, { isCache = false }: ReopenerOptions = {}) {
    this.#db = db
    this.#isCache = isCache
    if (isCache) removeStandby(db)
  }

  /** Runs a write; callers must serialize calls. Throws MESH0503 if the disk is full. */
  async write(write: () => Promise<void>): Promise<void> {
    for (let mayRepeat = this.#isCache; ; mayRepeat = false) {
      if (this.#failure !== undefined) await this.#reopen(this.#failure)
      try {
        return await write()
      } catch (error) {
        this.#failure = error
        if (!(await this.#hasRoom())) throw this.#full(error)
        // A compaction that met a full disk fails the next write, however much later that is.
        if (!mayRepeat || !NO_SPACE.test(messageOf(error))) throw error
      }
    }
  }

  /** The database for a synchronous read. Throws MESH0503 while it is closed, if no standby could be made. */
  get readable(): Database {
    const db = this.#standby ?? this.#db
    if (db.status !== 'open') throw this.#full(this.#failure)
    return db
  }

  /** Runs an asynchronous read. Its database stays open until it ends. */
  read<T>(read: (db: Database) => Promise<T>): Promise<T> {
    const reading = read(this.readable).finally(() => this.#reads.delete(reading))
    this.#reads.add(reading)
    return reading
  }

  async close(): Promise<void> {
    await this.#closeStandby()
    await this.#db.close()
  }

  /** If the disk fills up again meanwhile, the standby serves reads until a later write succeeds. */
  async #reopen(failure: unknown): Promise<void> {
    if (!(await this.#hasRoom())) throw this.#full(failure)
    if (this.#isCache && this.#db.status === 'open') this.#standby ??= await openStandby(this.#db)
    await Promise.allSettled(this.#reads)
    await this.#db.close()
    await this.#db.open()
    this.#failure = undefined
    await this.#closeStandby()
  }

  async #closeStandby(): Promise<void> {
    const standby = this.#standby
    if (standby === undefined) return
    this.#standby = undefined
    await Promise.allSettled(this.#reads)
    await standby.close()
    removeStandby(this.#db)
  }

  async #hasRoom(): Promise<boolean> {
    return (await diskSpace(this.#db.location)).freeBytes >= ROOM_BYTES
  }

  #full(cause: unknown): MeshError {
    const { location } = this.#db
    return new MeshError(
      'MESH0503',
      `no space left for the index in ${location}: ${messageOf(cause)}`,
      {
        where: location,
        cause,
        hints: ['free disk space, or move the data directory with --data'],
      },
    )
  }
}
