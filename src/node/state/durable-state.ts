/**
 * All that a root has to remember, behind three small interfaces. The state is in the data directory, or in etcd where
 * several roots share it. Other nodes use the journal and the document `trust-facts`. The action cache, blobs and the
 * audit log are no part of it. test/node/state has the tests that every implementation passes.
 */
import type { Fact } from '../../wire/work/journal-records.ts'
import type { Documents } from './documents.ts'

/** Ordered records of the scheduler. */
export interface Journal extends AsyncDisposable {
  /**
   * All facts that can be read, oldest first. After the last fact the journal is repaired if it was damaged, and
   * `problems` reports the damage. Throws MESH0106 when a newer version wrote some of the facts.
   */
  replay(): AsyncIterable<Fact>
  /** Resolves when the facts are durable. Callers wait for one append before the next, and repeat one that throws. */
  append(facts: readonly Fact[]): Promise<void>
  /**
   * Keeps only the facts that `isNeeded` says, and puts `more` after them. Facts may be appended meanwhile: they follow
   * `more`, all of them.
   */
  compact(isNeeded: (fact: Fact) => boolean, more?: Iterable<Fact>): Promise<void>
  /** Facts since the last compaction, kept ones included. */
  readonly length: number
  /** The journal asks for a compaction because of its size in bytes. */
  readonly isLarge?: boolean
  /**
   * Reports of facts that the journal has lost, now or earlier, until a person removes the damaged files that were
   * kept.
   */
  readonly problems: () => string[]
}

/** Null removes a row. */
export type RowChanges = ReadonlyMap<string, Uint8Array | null>

export interface Table extends AsyncDisposable {
  /** All rows, with the changes that were asked for so far. */
  readonly rows: ReadonlyMap<string, Uint8Array>
  /** Resolves when the changes are durable. All or none of them are stored, also after an error. */
  write(changes: RowChanges): Promise<void>
}

/** A root at one moment, for a backup or a move to another engine. */
export interface Snapshot {
  /** The documents, and the files with the root's keys. */
  readonly files: ReadonlyMap<string, Uint8Array>
  readonly members: ReadonlyMap<string, Uint8Array>
  /** Encoded facts. They can be read once. */
  readonly facts: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
}

export interface DurableState {
  readonly documents: Documents
  /** Members and join tokens. Throws MESH0105 when another process has them open, MESH0109 when they are damaged. */
  openMembers(): Promise<Table>
  /** Throws MESH0105, MESH0106 and MESH0109. */
  openJournal(): Promise<Journal>
  /** To be called while members and journal are open. */
  snapshot(): Promise<Snapshot>
}

export function applyChanges(rows: Map<string, Uint8Array>, changes: RowChanges): void {
  for (const [key, value] of changes)
    if (value === null) rows.delete(key)
    else rows.set(key, value)
}
