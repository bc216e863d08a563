/**
 * Moves a database of version 0.1 into a built-in cache in the background, and then deletes it. Lookups read the old
 * database meanwhile. An interrupted migration starts again, and skips the entries that it has moved.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import type { Logger } from 'pino'
import { MeshError } from '../../base/errors.ts'
import type { EntryQuery } from '../../wire/caches/cache-messages.ts'
import { isCorruptionError, openCacheDatabase } from '../open-level.ts'
import { RowDatabase } from './row-database.ts'
import type { TimestampedCacheValue, SignedEntries } from './signed-entries.ts'

const BATCH = 256

export interface LegacyDatabaseFormat {
  /** One-character key prefix of the old database's rows that hold values to migrate. */
  readonly prefix: string
  rowsFor(query: EntryQuery, rows: Pick<RowDatabase, 'get'>): string[]
  /** Decodes a row of the old database. Throws MESH0210 if it is corrupt. */
  valueIn(bytes: Uint8Array): TimestampedCacheValue
}

export async function startMigration(
  { log, entries }: { readonly log: Logger; readonly entries: SignedEntries },
  { directory, format }: { readonly directory: string; readonly format: LegacyDatabaseFormat },
): Promise<AsyncDisposable | undefined> {
  if (!existsSync(directory)) return undefined
  const rows = await openCacheDatabase({ log }, { directory }, async (db) => new RowDatabase(db))
  const stopped = new AbortController()
  const valuesIn = (bytes: Uint8Array | undefined): TimestampedCacheValue[] =>
    unlessDamaged(() => (bytes === undefined ? [] : [format.valueIn(bytes)]))
  entries.unmigrated = (query) =>
    unlessDamaged(() => format.rowsFor(query, rows).flatMap((row) => valuesIn(rows.get(row))))
  const migrate = async (): Promise<void> => {
    for (let after: string | undefined; !stopped.signal.aborted;) {
      const some = await rows.range({ prefix: format.prefix, after, countMax: BATCH })
      await entries.adopt(some.flatMap(([, bytes]) => valuesIn(bytes)))
      after = some.at(-1)?.[0]
      if (some.length === BATCH) continue
      await entries.sync()
      entries.unmigrated = undefined
      await rows[Symbol.asyncDispose]()
      await rm(directory, { recursive: true, force: true })
      log.info({ directory, count: entries.count }, 'cache was migrated')
      return
    }
  }
  const migrating = migrate().catch((error: unknown) =>
    log.warn({ err: error, directory }, 'cache was not migrated; the next start tries again'),
  )
  return {
    async [Symbol.asyncDispose]() {
      stopped.abort()
      await migrating
      await rows[Symbol.asyncDispose]()
    },
  }
}

function unlessDamaged<T>(read: () => T[]): T[] {
  try {
    return read()
  } catch (error) {
    if (error instanceof MeshError || isCorruptionError(error)) return []
    throw error
  }
}
