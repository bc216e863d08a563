/** The table of members and join tokens in Level. */
import { join } from 'node:path'
import { LevelReopener } from '../../store/level-reopener.ts'
import { openLevel, readAll } from '../../store/open-level.ts'
import { applyChanges, type Table } from './durable-state.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

export const MEMBERS_DIRECTORY = 'members'

/** Opens the table. Throws MESH0105 if another process has it open, MESH0109 if it is damaged. */
export async function openLevelMembers(data: string): Promise<Table> {
  const place = {
    directory: join(data, MEMBERS_DIRECTORY),
    holds: 'the register of members and join tokens',
    without: 'the root then starts without join tokens, and knows members again when they connect',
  }
  const db = await openLevel(place)
  const reopener = new LevelReopener(db)
  const rows = new Map<string, Uint8Array>()
  for await (const [key, value] of readAll(db, place)) rows.set(Buffer.from(key).toString(), value)
  const queue = new SerialQueue()
  return {
    rows,
    write(changes) {
      applyChanges(rows, changes)
      return queue.run(() =>
        reopener.write(() => {
          const batch = db.batch()
          for (const [key, value] of changes)
            if (value === null) batch.del(Buffer.from(key))
            else batch.put(Buffer.from(key), value)
          return batch.write({ sync: true })
        }),
      )
    },
    async [Symbol.asyncDispose]() {
      await queue.settled()
      await db.close()
    },
  }
}
