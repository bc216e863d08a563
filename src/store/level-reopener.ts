/**
 * Recovers a Level database from a full disk. After a failed write, LevelDB rejects further writes, and anything
 * appended after a torn record is lost on restart. So writes resume only after a reopen, which needs free space.
 */
import type { Level } from 'level'
import { MeshError, messageOf } from '../base/errors.ts'
import { diskSpace } from '../io/fs/disk-space.ts'

/** Free disk space needed to reopen the database and run its first compaction. */
const ROOM_BYTES = 8 * 1024 * 1024

export class LevelReopener {
  readonly #db: Level<Uint8Array, Uint8Array>
  #failure: unknown

  constructor(db: Level<Uint8Array, Uint8Array>) {
    this.#db = db
  }

  /** Runs a write; callers must serialize calls. Throws MESH0503 if the disk is full. */
  async write(write: () => Promise<void>): Promise<void> {
    if (this.#failure !== undefined) await this.#reopen(this.#failure)
    try {
      await write()
    } catch (error) {
      this.#failure = error
      throw (await this.#hasRoom()) ? error : this.#full(error)
    }
  }

  /** Throws MESH0503 while the database is being reopened. Call before each read. */
  check(): void {
    if (this.#db.status !== 'open') throw this.#full(this.#failure)
  }

  async #reopen(failure: unknown): Promise<void> {
    if (!(await this.#hasRoom())) throw this.#full(failure)
    await this.#db.close()
    await this.#db.open()
    this.#failure = undefined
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
