/** The durable state in etcd: one log each for the journal, the members, and the documents with the root's other keys. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { nextTurn } from '../../io/async/map-limited.ts'
import { decodeObject, encodeEach } from '../../wire/codec/cbor.ts'
import { Fact, unknownFactType } from '../../wire/facts.ts'
import type { DurableState, Journal, Snapshot, Table } from '../state/durable-state.ts'
import { EtcdLog, readLog, type Term } from './etcd-log.ts'
import type { EtcdSpace } from './etcd-space.ts'
import { changeOf, EtcdTable, rowsOf } from './etcd-table.ts'

export const LOGS = ['journal', 'members', 'files'] as const
/** The journal is compacted when it has this size, and three times that after its last compaction. */
const JOURNAL_BYTES_MIN = 16 * 1024 ** 2
/** The lease of the leader is renewed in between. */
const REPLAYED_PER_TURN = 500
const READ_MS = 5_000

export interface EtcdState extends DurableState {
  readonly members: Table
  readonly files: Table
}

/** Reads all of the state. Throws what `readLog` throws. */
export async function openEtcdState(
  clock: Clock,
  space: EtcdSpace,
  term: Term,
): Promise<EtcdState> {
  const open = async (name: (typeof LOGS)[number]): Promise<EtcdLog> =>
    new EtcdLog(term, name, await readLog(space, name))
  const [journal, ofMembers, ofFiles] = await Promise.all([
    open('journal'),
    open('members'),
    open('files'),
  ])
  const [members, files] = [new EtcdTable(clock, ofMembers), new EtcdTable(clock, ofFiles)]
  return {
    members,
    files,
    documents: (name) => ({
      where: `${space.prefix}files in etcd`,
      read: () => files.rows.get(name),
      write: (bytes) => files.write(new Map([[name, bytes()]])),
    }),
    openMembers: async () => members,
    openJournal: async () => new EtcdJournal(journal),
    snapshot: () => snapshotOf(space),
  }
}

/** The state at one revision, without the key that it is encrypted with. Any root can read it. */
export async function snapshotOf(space: EtcdSpace): Promise<Snapshot> {
  const { revision } = await space.read('journal/head/', { limitMs: READ_MS })
  const [facts = [], members = [], files = []] = await Promise.all(
    LOGS.map(async (name) => (await readLog(space, name, revision)).values),
  )
  return { files: rowsOf(files), members: rowsOf(members), facts }
}

/** Replaces the state. */
export async function writeSnapshot(
  term: Term,
  { files, members, facts }: Snapshot,
): Promise<void> {
  const changesOf = (rows: Table['rows']): Uint8Array[] =>
    [...rows].map(([key, value]) => changeOf(key, value))
  const contents = {
    journal: await Array.fromAsync(facts),
    members: changesOf(members),
    files: changesOf(files),
  }
  for (const name of LOGS)
    await new EtcdLog(term, name, { generation: '0', partCount: 0, values: [] }).rewrite(
      () => false,
      contents[name],
    )
}

class EtcdJournal implements Journal {
  readonly problems = (): string[] => []
  readonly #log: EtcdLog
  #largeBytes: number

  constructor(log: EtcdLog) {
    this.#log = log
    // A compaction would only delay the take-over.
    this.#largeBytes = Math.max(JOURNAL_BYTES_MIN, 1.5 * log.sizeBytes)
  }

  get length(): number {
    return this.#log.values.length
  }

  get isLarge(): boolean {
    return this.#log.sizeBytes > this.#largeBytes
  }

  async *replay(): AsyncIterable<Fact> {
    for (const [at, value] of this.#log.values.entries()) {
      if (at % REPLAYED_PER_TURN === REPLAYED_PER_TURN - 1) await nextTurn()
      yield factOf(value)
    }
  }

  async append(facts: readonly Fact[]): Promise<void> {
    if (facts.length > 0) await this.#log.append(encodeEach(Fact, facts))
  }

  async compact(isNeeded: (fact: Fact) => boolean, more: Iterable<Fact> = []): Promise<void> {
    await this.#log.rewrite((value) => isNeeded(factOf(value)), encodeEach(Fact, [...more]))
    this.#largeBytes = Math.max(JOURNAL_BYTES_MIN, 3 * this.#log.sizeBytes)
  }

  async [Symbol.asyncDispose](): Promise<void> {}
}

function factOf(value: Uint8Array): Fact {
  try {
    return decodeObject(Fact, value, 'journaled fact')
  } catch (error) {
    const type = unknownFactType(value)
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
