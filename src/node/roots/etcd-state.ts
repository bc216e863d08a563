/** The durable state in etcd: one log each for the journal, the members, and the documents with the root's other keys. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeIntoSharedBuffer } from '../../wire/codec/cbor.ts'
import { JournalRecord, unknownRecordType } from '../../wire/work/journal-records.ts'
import {
  SET_ROWS_PREFIX,
  splitSetRows,
  type DurableState,
  type Journal,
  type Snapshot,
  type Table,
} from '../state/durable-state.ts'
import { EtcdLog, readEtcdLog, deleteLogChange } from './etcd-log.ts'
import { DELETE_SET_ROWS, EtcdSetRows } from './etcd-set-rows.ts'
import type { EtcdKeyspace } from './etcd-space.ts'
import { encodeRowChange, EtcdTable, replayRowChanges } from './etcd-table.ts'
import { readRoots, REMOVED_ROOTS_KEY, encodeRemovedRoots } from './roots-state.ts'
import { ETCD_LOG_NAMES, readState, type StateRows, type Term } from './term.ts'

/** Minimum journal size for compaction. The journal must also have tripled since its last compaction. */
const JOURNAL_BYTES_MIN = 16 * 1024 ** 2
/** Records replayed per event loop turn, so that the leader's etcd lease can be renewed in between. */
const REPLAYED_PER_TURN = 500
const READ_MS = 5_000
const REMOVED_FILE = 'removed-roots'

export interface EtcdState extends DurableState {
  readonly members: Table
  readonly files: Table
}

/** Opens the etcd state for a new leader. `removed` returns the instance ids of removed roots. Throws MESH0109. */
export function openEtcdState(
  {
    clock,
    keyspace,
    removed,
  }: {
    readonly clock: Clock
    readonly keyspace: EtcdKeyspace
    readonly removed: () => readonly string[]
  },
  term: Term,
): EtcdState {
  const journal = new EtcdLog(term, 'journal')
  const members = new EtcdTable(clock, new EtcdLog(term, 'members'))
  const files = new EtcdTable(clock, new EtcdLog(term, 'files'))
  return {
    members,
    files,
    sets: new EtcdSetRows(term),
    documents: (name) => ({
      where: `${keyspace.prefix}files in etcd`,
      read: () => files.rows.get(name),
      write: (bytes) => files.write(new Map([[name, bytes()]])),
    }),
    openMembers: async () => members,
    openJournal: async () => new EtcdJournal(journal),
    snapshot: async () => snapshotFromRows(term.rows, removed()),
  }
}

/** Reads a consistent snapshot, which excludes the encryption key. Works on any root. */
export async function snapshotOf(keyspace: EtcdKeyspace): Promise<Snapshot> {
  const { revision, removed } = await readRoots(keyspace, READ_MS)
  return snapshotFromRows(await readState(keyspace, revision), removed)
}

export function snapshotFromRows(state: StateRows, removed: readonly string[]): Snapshot {
  const files = replayRowChanges(readEtcdLog(state, 'files').values)
  if (removed.length > 0) files.set(REMOVED_FILE, encodeRemovedRoots(removed))
  for (const [key, value] of state) if (key.startsWith(SET_ROWS_PREFIX)) files.set(key, value)
  return {
    files,
    members: replayRowChanges(readEtcdLog(state, 'members').values),
    facts: readEtcdLog(state, 'journal').values,
  }
}

/** Replaces the state in etcd with the snapshot. */
export async function writeSnapshot(
  term: Term,
  { files, members, facts }: Snapshot,
): Promise<void> {
  const changesOf = (rows: Table['rows']): Uint8Array[] =>
    [...rows].map(([key, value]) => encodeRowChange(key, value))
  const { sets, others } = splitSetRows(files)
  const contents = {
    journal: await Array.fromAsync(facts),
    members: changesOf(members),
    files: changesOf(others),
  }
  await term.write([...ETCD_LOG_NAMES.map(deleteLogChange), DELETE_SET_ROWS])
  await new EtcdSetRows(term).write(sets)
  for (const name of ETCD_LOG_NAMES) await new EtcdLog(term, name).append(contents[name])
  const removed = files.get(REMOVED_FILE)
  if (removed !== undefined) await term.write([{ put: REMOVED_ROOTS_KEY, value: removed }])
}

class EtcdJournal implements Journal {
  readonly problems = (): string[] => []
  readonly #log: EtcdLog
  #largeBytes: number

  constructor(log: EtcdLog) {
    this.#log = log
    // Start with a threshold above the current size, so that a compaction does not delay failover.
    this.#largeBytes = Math.max(JOURNAL_BYTES_MIN, 1.5 * log.sizeBytes)
  }

  get length(): number {
    return this.#log.length
  }

  get isLarge(): boolean {
    return this.#log.sizeBytes > this.#largeBytes
  }

  async *replay(): AsyncIterable<JournalRecord> {
    for (const [at, value] of this.#log.values().entries()) {
      if (at % REPLAYED_PER_TURN === REPLAYED_PER_TURN - 1) await nextTurn()
      yield factOf(value)
    }
  }

  async append(facts: readonly JournalRecord[]): Promise<void> {
    if (facts.length > 0) await this.#log.append(encodeIntoSharedBuffer(JournalRecord, facts))
  }

  async compact(
    isNeeded: (fact: JournalRecord) => boolean,
    more: Iterable<JournalRecord> = [],
  ): Promise<void> {
    await this.#log.rewrite(
      (value) => isNeeded(factOf(value)),
      encodeIntoSharedBuffer(JournalRecord, [...more]),
    )
    this.#largeBytes = Math.max(JOURNAL_BYTES_MIN, 3 * this.#log.sizeBytes)
  }

  async [Symbol.asyncDispose](): Promise<void> {}
}

function factOf(value: Uint8Array): JournalRecord {
  try {
    return decodeObject(JournalRecord, value, 'journaled fact')
  } catch (error) {
    const type = unknownRecordType(value)
    if (type === undefined) throw error
    throw new MeshError(
      'MESH0106',
      `the journal in etcd has a fact of the type ${JSON.stringify(type)}, which this version does not know`,
      {
        hints: ['upgrade this root'],
      },
    )
  }
}
