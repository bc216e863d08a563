/**
 * Opens Level databases and classifies failures: locked, disk full, access denied, or corrupt. A corrupt cache is
 * recreated; other corruption is reported to the operator.
 */
import { readdirSync, rmSync } from 'node:fs'
import { open, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { Level } from 'level'
import type { Logger } from 'pino'
import { hasCode, MeshError, messageOf } from '../base/errors.ts'

/** Size of each database's block cache. Small, since the kernel caches the files anyway. */
const CACHE_BYTES = 1024 * 1024
/** Size of each database's memtable. Memory use doubles during a flush. */
const WRITE_BUFFER_BYTES = 4 * 1024 * 1024

export type Database = Level<Uint8Array, Uint8Array>

export interface LevelOptions {
  readonly directory: string
  /** What the database contains, as in "the journal of accepted requests". */
  readonly holds: string
  /** Text for the corruption error: what happens if the operator moves the database's directory away. */
  readonly without: string
  readonly writeBufferBytes?: number
  readonly openFilesMax?: number
}

/** Options for databases that are only caches, recreated if corrupt. The write buffer is small, as a node has several. */
export const CACHE_DB_OPTIONS = {
  holds: 'a cache',
  without: 'it is made anew',
  writeBufferBytes: 1024 * 1024,
}

/** Opens or creates a database. Throws MESH0105 if it is locked, MESH0109 if corrupt, MESH0503 on a full disk. */
export async function openLevel(place: LevelOptions): Promise<Database> {
  const { directory } = place
  // Without CURRENT, LevelDB would create an empty database and remove the files of the old one.
  if (hasLostItsRoot(directory)) throw damaged(place, 'the file CURRENT is missing')
  const db = new Level<Uint8Array, Uint8Array>(directory, {
    keyEncoding: 'view',
    valueEncoding: 'view',
    cacheSize: CACHE_BYTES,
    writeBufferSize: place.writeBufferBytes ?? WRITE_BUFFER_BYTES,
    ...(place.openFilesMax !== undefined && { maxOpenFiles: place.openFilesMax }),
  })
  try {
    await db.open()
    return db
  } catch (error) {
    throw openingError(place, error)
  }
}

/** Opens a cache database and reads it with `load`. A corrupt database is deleted and recreated. */
export async function openCacheDatabase<T>(
  deps: { readonly log: Logger },
  options: Pick<LevelOptions, 'directory' | 'writeBufferBytes' | 'openFilesMax'>,
  load: (db: Database) => Promise<T>,
): Promise<T> {
  const { directory } = options
  const attempt = async (): Promise<T> => {
    const db = await openLevel({ ...CACHE_DB_OPTIONS, ...options })
    try {
      return await load(db)
    } catch (error) {
      await db.close()
      throw error
    }
  }
  try {
    return await attempt()
  } catch (error) {
    if (!isCorruptionError(error)) throw error
    deps.log.warn({ err: error, directory }, 'cache was damaged and is made anew')
    await rm(directory, { recursive: true, force: true })
    return attempt()
  }
}

/** Marks a corrupt cache so that the next open recreates it. */
export function markCacheCorrupt(db: Database): void {
  rmSync(join(db.location, 'CURRENT'), { force: true })
}

/** Reads all entries of a database that is not a cache. Throws MESH0109 if that fails. */
export async function* readAll(
  db: Database,
  place: LevelOptions,
): AsyncGenerator<[Uint8Array, Uint8Array]> {
  const iterator = db.iterator()
  try {
    for (;;) {
      const entry = await iterator.next().catch((error: unknown) => {
        throw isCorruptionError(error) ? damaged(place, messageOf(error), error) : error
      })
      if (entry === undefined) return
      yield entry
    }
  } finally {
    await iterator.close()
  }
}

/**
 * Syncs the log files, for writes that were not synced. A synced write is not enough: it reaches only the newest log
 * file, and LevelDB closes a full log file without a sync. The contents of a deleted log file are in a table, which was
 * synced.
 */
export async function syncWriteAheadLogs(db: Database): Promise<void> {
  for (const name of await readdir(db.location)) {
    if (!name.endsWith('.log')) continue
    try {
      await using file = await open(join(db.location, name), 'r')
      await file.datasync()
    } catch (error) {
      if (!hasCode(error, 'ENOENT')) throw error
    }
  }
}

export function isCorruptionError(error: unknown): boolean {
  if (hasCode(error, 'MESH0109', 'LEVEL_CORRUPTION')) return true
  // A file is missing, or shorter than its index says.
  return (
    hasCode(error, 'LEVEL_IO_ERROR') &&
    /No such file or directory|Invalid argument/.test(messageOf(error))
  )
}

/** Builds the error for a corrupt database that is not a cache. */
function damaged(
  { directory, holds, without }: LevelOptions,
  reason: string,
  cause?: unknown,
): MeshError {
  return new MeshError('MESH0109', `${holds} is damaged: ${reason}`, {
    where: directory,
    cause,
    hints: [
      'stop the node and put the directory back from a backup',
      `or move it away: mv ${directory} ${directory}.damaged; ${without}`,
    ],
  })
}

function openingError(place: LevelOptions, error: unknown): unknown {
  const { directory } = place
  const cause = error instanceof Error && error.cause !== undefined ? error.cause : error
  const reason = messageOf(cause)
  const options = { where: directory, cause: error }
  if (hasCode(cause, 'LEVEL_LOCKED'))
    return new MeshError('MESH0105', `${directory} is open in another process`, options)
  if (isCorruptionError(cause)) return damaged(place, reason, error)
  if (!hasCode(cause, 'LEVEL_IO_ERROR')) return error
  if (/Permission denied|Read-only file system/.test(reason))
    return new MeshError('MESH0104', `${place.holds} cannot be opened: ${reason}`, options)
  return error
}

/** Returns whether the directory has tables or logs, but no CURRENT file. */
function hasLostItsRoot(directory: string): boolean {
  let names: string[]
  try {
    names = readdirSync(directory)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return false
    throw error
  }
  return !names.includes('CURRENT') && names.some((name) => /^\d+\.(ldb|log|sst)$/.test(name))
}
