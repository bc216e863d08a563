/** Opens a copy of a Level database that nobody writes to, to answer reads while the original is closed. */
import { copyFileSync, linkSync, mkdirSync, readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { CACHE_DB_OPTIONS, openLevel, type Database } from './open-level.ts'

/** A compaction can change the files while they are copied. */
const TRIES_MAX = 3

const standbyOf = ({ location }: Database): string => join(location, 'standby')

export const removeStandby = (db: Database): void =>
  rmSync(standbyOf(db), { recursive: true, force: true })

/** Returns undefined if no copy can be made, as on a file system without hard links. */
export async function openStandby(db: Database): Promise<Database | undefined> {
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    try {
      if (copyFiles(db)) return await openLevel({ directory: standbyOf(db), ...CACHE_DB_OPTIONS })
    } catch {
      // The caller can do without a copy.
    }
  }
  removeStandby(db)
  return undefined
}

/** Returns false if the database has changed meanwhile. */
function copyFiles(db: Database): boolean {
  const [from, to] = [db.location, standbyOf(db)]
  removeStandby(db)
  mkdirSync(to)
  const before = manifestSizesIn(from)
  // The copy may reuse the number of a table that is still being written, and would overwrite it through a link.
  const live = liveTablesOf(db)
  for (const name of readdirSync(from))
    if (/^(?:CURRENT|MANIFEST-\d+|\d+\.log)$/.test(name))
      copyFileSync(join(from, name), join(to, name))
    else if (/^\d+\.(?:ldb|sst)$/.test(name) && live.has(Number.parseInt(name, 10)))
      linkSync(join(from, name), join(to, name))
  return manifestSizesIn(from) === before
}

const manifestSizesIn = (directory: string): string =>
  readdirSync(directory)
    .filter((name) => name.startsWith('MANIFEST-'))
    .map((name) => statSync(join(directory, name)).size)
    .join()

/** LevelDB lists each table as ` NUMBER:SIZE[FIRST .. LAST]`. */
function liveTablesOf(db: Database): Set<number> {
  const text: unknown =
    'getProperty' in db && typeof db.getProperty === 'function'
      ? db.getProperty('leveldb.sstables')
      : ''
  return new Set(
    String(text)
      .matchAll(/^ (\d+):\d+\[/gm)
      .map(([, number]) => Number(number)),
  )
}
