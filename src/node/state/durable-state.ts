/**
 * Interfaces of a root's durable state, which is in the data directory or, for several roots, in etcd. Other nodes use
 * only the journal and the `trust-facts` document. The action cache, blobs and audit log are not included.
 * test/node/state has the conformance tests.
 */
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import type { Documents } from './documents.ts'

/** Ordered records of the scheduler. */
export interface Journal extends AsyncDisposable {
  /**
   * Yields all readable records, oldest first. Then repairs any damage, which `problems` reports. Throws MESH0106 if a
   * newer version wrote some of the records.
   */
  replay(): AsyncIterable<JournalRecord>
  /** Appends records durably. Callers must await each append before the next, and retry one that throws. */
  append(facts: readonly JournalRecord[]): Promise<void>
  /** Keeps only the records that pass `isNeeded`, followed by `more` and then any records appended meanwhile. */
  compact(isNeeded: (fact: JournalRecord) => boolean, more?: Iterable<JournalRecord>): Promise<void>
  readonly length: number
  /** Whether the journal's size in bytes calls for a compaction. */
  readonly isLarge?: boolean
  /** Describes lost records, until an operator deletes the damaged files that were set aside. */
  readonly problems: () => string[]
}

/** New row values by key; null deletes a row. */
export type RowChanges = ReadonlyMap<string, Uint8Array | null>

export interface Table extends AsyncDisposable {
  /** All rows, including writes that are not yet durable. */
  readonly rows: ReadonlyMap<string, Uint8Array>
  /** Stores the changes atomically, even on error, and resolves when they are durable. */
  write(changes: RowChanges): Promise<void>
}

/** The history of sets. It can be large, so it is read when it is needed. */
export interface SetRows extends AsyncDisposable {
  /** Returns the rows whose keys have the prefix, in the order of their keys. */
  range(prefix: string): Promise<[key: string, value: Uint8Array][]>
  /** Resolves when the changes are durable. A crash may store only the first ones. A value has at most 1 MiB. */
  write(changes: RowChanges): Promise<void>
}

/** Begins the names of the rows of sets in a snapshot's `files`, and their keys in etcd. */
export const SET_ROWS_PREFIX = 'sets/'

/** Separates the rows of sets, without their prefix, from the others. */
export function splitSetRows(all: ReadonlyMap<string, Uint8Array>): {
  readonly sets: Map<string, Uint8Array>
  readonly others: Map<string, Uint8Array>
} {
  const [sets, others] = [new Map<string, Uint8Array>(), new Map<string, Uint8Array>()]
  for (const [key, value] of all)
    if (key.startsWith(SET_ROWS_PREFIX)) sets.set(key.slice(SET_ROWS_PREFIX.length), value)
    else others.set(key, value)
  return { sets, others }
}

/** A root's complete state, for a backup or a migration between Level and etcd. */
export interface Snapshot {
  /** Contents of the small state files, of the root's key files and of the rows of sets, by name. */
  readonly files: ReadonlyMap<string, Uint8Array>
  readonly members: ReadonlyMap<string, Uint8Array>
  /** Encoded journal records, which can be iterated only once. */
  readonly facts: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
}

export interface DurableState {
  readonly documents: Documents
  /** Its first use opens it, and its user disposes of it. */
  readonly sets: SetRows
  /** Opens the table of members and join tokens. Throws MESH0105 if it is in use, MESH0109 if it is damaged. */
  openMembers(): Promise<Table>
  /** Opens the journal. Throws MESH0105 if it is in use, MESH0106 if it is too new, MESH0109 if it is damaged. */
  openJournal(): Promise<Journal>
  /** Takes a snapshot. The members table and the journal must be open. */
  snapshot(): Promise<Snapshot>
}

export function applyChanges(rows: Map<string, Uint8Array>, changes: RowChanges): void {
  for (const [key, value] of changes)
    if (value === null) rows.delete(key)
    else rows.set(key, value)
}
