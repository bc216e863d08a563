/**
 * The coordinator's journal in LevelDB: ordered records (facts), synced before anything that depends on them is sent.
 *
 * Keys are generation and sequence number. Compaction writes the records still needed as the next generation and then
 * deletes the old one; a reader seeks straight to its generation, so it never walks over deleted keys.
 *
 * LevelDB silently drops data that it cannot read. So records are numbered without gaps, and a mark file beside the
 * database has the number of the last record and a checksum of all: a replay detects which records are missing.
 */
import { existsSync } from 'node:fs'
import { readFile, rename, rm } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { isCorruptionError, openLevel, type Database } from '../../../store/open-level.ts'
import { LevelReopener } from '../../../store/level-reopener.ts'
import { decodeObject, encodeIntoSharedBuffer, encodeObject } from '../../../wire/codec/cbor.ts'
import { JournalRecord, unknownRecordType } from '../../../wire/work/journal-records.ts'
import type { Journal } from '../../state/durable-state.ts'
import { DamagedJournalArchive } from './damaged-journal-archive.ts'
import {
  encodeMeta,
  RECORDS_END_KEY,
  generationOf,
  JOURNAL_FORMAT,
  journalRecordKey,
  META_KEY,
  CompactedJournalWriter,
  sequenceOf,
} from './compacted-journal-writer.ts'
import { HighWaterMarkFile } from './mark.ts'
import { JournalLossDetector, type JournalLoss } from './journal-loss-detector.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'

const READ_AT_ONCE = 1000
/** Read size during compaction: a few milliseconds of work. */
const COMPACT_READ_BYTES = 64 * 1024
/** Maximum number of records that a compaction copies while appends are blocked. */
const LAST_COPIED_MAX = 1000
/** Maximum number of errors logged for one damaged journal. */
const REASONS_MAX = 10

/**
 * Opens or creates the journal in a directory. Throws MESH0105 if another process has it open, MESH0106 if a newer
 * version wrote it, and MESH0109 if it is entirely unreadable.
 */
export async function openJournal(
  options: { readonly directory: string },
  deps: { readonly log?: Logger } = {},
): Promise<LevelJournal> {
  const { directory } = options
  // A crash happened between the two steps that replace a damaged journal by the repaired one.
  if (!existsSync(directory) && existsSync(mendedOf(directory)))
    await rename(mendedOf(directory), directory)
  await rm(brokenOf(directory), { recursive: true, force: true })
  const damagedArchive = new DamagedJournalArchive(directory)
  await damagedArchive.take()
  try {
    const journal = new LevelJournal(await openFiles(directory), damagedArchive, deps.log)
    await journal.open()
    return journal
  } catch (error) {
    await damagedArchive.drop()
    throw error
  }
}

const mendedOf = (directory: string): string => `${directory}.mended`
const brokenOf = (directory: string): string => `${directory}.broken`

interface Files {
  readonly db: Database
  readonly mark: HighWaterMarkFile
}

async function openFiles(directory: string): Promise<Files> {
  const db = await openLevel({
    directory,
    holds: 'the journal of accepted requests',
    without: 'the node then starts and has forgotten its requests; outputs and results are kept',
  })
  try {
    return { db, mark: await HighWaterMarkFile.open(join(directory, 'mark')) }
  } catch (error) {
    await db.close()
    throw error
  }
}

class LevelJournal implements Journal {
  readonly #damagedArchive: DamagedJournalArchive
  readonly #log: Logger | undefined
  #files: Files
  #reopener: LevelReopener
  #generation = 1
  /** Count and checksum of the records in the current copy of the journal. */
  #lossDetector = new JournalLossDetector()
  /** Errors from LevelDB tables that could not be read. */
  readonly #failures: string[] = []
  problems: () => string[] = () => []
  /** Tail of the promise chain that serializes journal writes. */
  readonly #turn = new SerialQueue()
  readonly #lifetime = new AbortController()
  #compaction: Promise<void> | undefined
  /** Whether an unfinished compaction may have left a partial new copy of the journal. */
  #isHalfCompacted = false

  constructor(files: Files, damagedArchive: DamagedJournalArchive, log: Logger | undefined) {
    this.#files = files
    this.#reopener = new LevelReopener(files.db)
    this.#damagedArchive = damagedArchive
    this.#log = log
  }

  get length(): number {
    return this.#lossDetector.count
  }

  async open(): Promise<void> {
    try {
      await this.#findGeneration()
      this.problems = await this.#damagedArchive.reports()
    } catch (error) {
      await this.#close()
      throw error
    }
  }

  async #findGeneration(): Promise<void> {
    const { db, mark } = this.#files
    const meta = Buffer.from((await this.#tryTo(() => db.get(META_KEY))) ?? '').toString()
    const [format = 0, named = 0] = meta.split(' ').map(Number)
    if (format > JOURNAL_FORMAT)
      throw new MeshError(
        'MESH0106',
        `the journal has format ${format}, this version knows up to ${JOURNAL_FORMAT}`,
        { where: db.location },
      )
    const firstFrom = async (generation: number): Promise<number | undefined> => {
      const range = { gte: journalRecordKey(generation, 0), lt: RECORDS_END_KEY, limit: 1 }
      const [key] = (await this.#tryTo(() => db.keys(range).all())) ?? []
      return key === undefined ? undefined : generationOf(key)
    }
    // If the metadata names an empty copy of the journal, its last update was lost; use the copy that has records.
    this.#generation =
      named > 0 && (await firstFrom(named)) === named
        ? named
        : ((await firstFrom(0)) ?? mark.found?.generation ?? (named || 1))
    if (this.#failures.length > 0) return
    if (this.#generation !== named)
      await db.put(META_KEY, encodeMeta(this.#generation), { sync: true })
    // Delete the other copies of the journal, which a crash during compaction may have left.
    await db.clear({ gte: journalRecordKey(0, 0), lt: journalRecordKey(this.#generation, 0) })
    await db.clear({ gte: journalRecordKey(this.#generation + 1, 0), lt: RECORDS_END_KEY })
  }

  /** Runs a read. If the data is corrupt, records the error and returns undefined. */
  async #tryTo<T>(look: () => Promise<T>): Promise<T | undefined> {
    try {
      return await look()
    } catch (error) {
      if (!isCorruptionError(error)) throw error
      this.#failures.push(messageOf(error))
      return undefined
    }
  }

  async *replay(): AsyncIterable<JournalRecord> {
    const { db, mark } = this.#files
    const { found } = mark
    this.#lossDetector = new JournalLossDetector(
      found?.generation === this.#generation ? found : undefined,
    )
    const unreadable: Unreadable[] = []
    for await (const [key, value] of this.#entries()) {
      this.#lossDetector.add(sequenceOf(key), value)
      const fact = decode(value)
      if ('why' in fact) unreadable.push(fact)
      else yield fact
    }
    const reasons = [...this.#failures, ...(await droppedByLevel(db.location))]
    const loss = this.#lossDetector.judge({ isReported: reasons.length > 0 })
    const newer = unreadable.find(({ isNewer }) => isNewer)
    if (newer !== undefined && loss === undefined)
      throw new MeshError('MESH0106', newer.why, {
        where: db.location,
        hints: ['start the version that wrote it, or a newer one'],
      })
    if (loss === undefined && unreadable.length === 0 && this.#failures.length === 0) {
      await this.#damagedArchive.drop()
      await this.#writeMark()
    } else {
      reasons.push(...unreadable.map(({ why }) => why))
      await this.#report(loss, unreadable.length, reasons)
      await this.#mend()
    }
    await this.#files.mark.sync()
  }

  #entries(): AsyncIterable<[Uint8Array, Uint8Array]> {
    return readable(this.#files.db, this.#range, (why) => this.#failures.push(why))
  }

  get #range(): Range {
    return {
      gte: journalRecordKey(this.#generation, 0),
      lt: journalRecordKey(this.#generation + 1, 0),
    }
  }

  async #report(
    loss: JournalLoss | undefined,
    unreadable: number,
    reasons: string[],
  ): Promise<void> {
    const directory = this.#files.db.location
    const { missing = 0, from } = loss ?? {}
    const [lost, total] = [missing + unreadable, this.#lossDetector.count + missing]
    const which = from === undefined ? '' : `, the first is number ${from}`
    const kept = await this.#damagedArchive.keep((place) =>
      [
        `the journal in ${directory} was damaged:`,
        lost === 0
          ? `some of its ${total} facts may be lost or altered.`
          : `${lost} of ${total} facts are lost${which}.`,
        'Requests may be missing: compare `mesh jobs --requests` with what was submitted.',
        `The damaged files are in ${place}; remove that directory to end this message`,
      ].join(' '),
    )
    this.problems = await this.#damagedArchive.reports()
    this.#log?.error(
      { directory, lost, total, from, reasons: reasons.slice(0, REASONS_MAX), kept },
      'journal was damaged and facts are lost',
    )
  }

  /** Copies all readable records to a new database, since LevelDB refuses writes once it finds a damaged table. */
  async #mend(): Promise<void> {
    const directory = this.#files.db.location
    const mended = mendedOf(directory)
    await rm(mended, { recursive: true, force: true })
    const fresh = await openFiles(mended)
    const again = new CompactedJournalWriter(fresh.db, this.#generation)
    for await (const [, value] of this.#entries()) {
      if ('why' in decode(value)) continue
      again.add(value)
      if (again.isFull) await again.write()
    }
    await again.end()
    this.#lossDetector = again.lossDetector
    await fresh.db.close()
    await fresh.mark[Symbol.asyncDispose]()
    await this.#close()
    await rename(directory, brokenOf(directory))
    await rename(mended, directory)
    await rm(brokenOf(directory), { recursive: true })
    this.#files = await openFiles(directory)
    this.#reopener = new LevelReopener(this.#files.db)
    await this.#writeMark()
  }

  async append(facts: readonly JournalRecord[]): Promise<void> {
    if (facts.length === 0) return
    const values = encodeIntoSharedBuffer(JournalRecord, facts)
    await this.#turn.run(() => this.#append(values))
  }

  /** Returns a snapshot of the encoded records, unaffected by concurrent appends and compactions. */
  async snapshot(): Promise<AsyncIterable<Uint8Array>> {
    const { promise, resolve } = Promise.withResolvers<AsyncIterable<Uint8Array>>()
    await this.#turn.run(async () => resolve(this.#files.db.values(this.#range)))
    return promise
  }

  async #append(values: readonly Uint8Array[]): Promise<void> {
    const first = this.#lossDetector.last + 1
    await this.#reopener.write(async () => {
      // A chained batch takes a third of the time of a list of operations.
      const batch = this.#files.db.batch()
      values.forEach(
        (value, at) => void batch.put(journalRecordKey(this.#generation, first + at), value),
      )
      // A failed compaction may have switched the metadata to its new copy of the journal, so switch it back.
      if (this.#isHalfCompacted) batch.put(META_KEY, encodeMeta(this.#generation))
      await batch.write({ sync: true })
    })
    // Count records only after a successful write, so that a retry reuses their sequence numbers.
    values.forEach((value, at) => this.#lossDetector.add(first + at, value))
    await this.#writeMark()
  }

  /** Updates the high-water mark file. Never throws: a stale mark covers fewer records, but reports no false loss. */
  async #writeMark(): Promise<void> {
    const { last, count, crc } = this.#lossDetector
    try {
      await this.#files.mark.write({ generation: this.#generation, last, count, crc })
    } catch (error) {
      this.#log?.warn({ err: error }, 'mark of the journal was not written')
    }
  }

  compact(
    isNeeded: (fact: JournalRecord) => boolean,
    more: Iterable<JournalRecord> = [],
  ): Promise<void> {
    const compaction = this.#compact(isNeeded, more, this.#lossDetector.last)
    this.#compaction = compaction.catch(() => undefined)
    return compaction
  }

  /** Writes a compacted copy of the journal. Only records up to sequence number `judged` are filtered by `isNeeded`. */
  async #compact(
    isNeeded: (fact: JournalRecord) => boolean,
    more: Iterable<JournalRecord>,
    judged: number,
  ): Promise<void> {
    const { db } = this.#files
    const { signal } = this.#lifetime
    const before = this.#generation
    const next = new CompactedJournalWriter(db, before + 1)
    const add = async (value: Uint8Array): Promise<void> => {
      signal.throwIfAborted()
      next.add(value)
      if (next.isFull) await this.#turn.run(() => this.#reopener.write(() => next.write()))
    }
    if (this.#isHalfCompacted)
      await db.clear({ gte: journalRecordKey(next.number, 0), lt: RECORDS_END_KEY })
    this.#isHalfCompacted = true
    const valuesOf = (from: number, to: number): AsyncIterable<Uint8Array> =>
      db.values({
        gte: journalRecordKey(before, from),
        lte: journalRecordKey(before, to),
        highWaterMarkBytes: COMPACT_READ_BYTES,
      })
    for await (const value of valuesOf(0, judged)) {
      signal.throwIfAborted()
      if (isNeeded(decodeObject(JournalRecord, value, 'journaled fact'))) await add(value)
    }
    for (const fact of more) await add(encodeObject(JournalRecord, fact))
    let copied = judged
    while (this.#lossDetector.last - copied > LAST_COPIED_MAX) {
      const { last } = this.#lossDetector
      for await (const value of valuesOf(copied + 1, last)) await add(value)
      copied = last
    }
    await this.#turn.run(async () => {
      signal.throwIfAborted()
      for await (const value of valuesOf(copied + 1, this.#lossDetector.last)) next.add(value)
      await this.#reopener.write(() => next.end())
      this.#isHalfCompacted = false
      this.#lossDetector = next.lossDetector
      this.#generation = next.number
      await this.#writeMark()
    })
    await db.clear({ gte: journalRecordKey(before, 0), lt: journalRecordKey(next.number, 0) })
  }

  async #close(): Promise<void> {
    await this.#files.db.close()
    await this.#files.mark[Symbol.asyncDispose]()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort(new Error('the journal is closed'))
    await this.#compaction
    await this.#close()
    await this.#damagedArchive.drop()
  }
}

export type { LevelJournal }

interface Range {
  readonly gte: Uint8Array
  readonly lt: Uint8Array
}

interface Unreadable {
  readonly why: string
  /** Whether the record's type is unknown to this version. */
  readonly isNewer: boolean
}

function decode(value: Uint8Array): JournalRecord | Unreadable {
  try {
    return decodeObject(JournalRecord, value, 'journaled fact')
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
    const type = unknownRecordType(value)
    if (type === undefined) return { why: error.message, isNewer: false }
    const named = JSON.stringify(type)
    return {
      why: `the journal has a fact of the type ${named}, which this version does not know`,
      isNewer: true,
    }
  }
}

/** Yields the readable entries of a range, and reports corruption to `onFailure`. */
async function* readable(
  db: Database,
  { gte, lt }: Range,
  onFailure: (why: string) => void,
): AsyncGenerator<[Uint8Array, Uint8Array]> {
  let last: Uint8Array | undefined
  // If a batch contains a damaged block, all its entries are lost, so the remaining entries are read one by one.
  for (const size of [READ_AT_ONCE, 1]) {
    const iterator = db.iterator({ ...(last === undefined ? { gte } : { gt: last }), lt })
    try {
      for (;;) {
        const entries = await iterator.nextv(size)
        if (entries.length === 0) return
        for (const entry of entries) {
          yield entry
          last = entry[0]
        }
      }
    } catch (error) {
      if (!isCorruptionError(error)) throw error
      if (size === 1) onFailure(messageOf(error))
    } finally {
      await iterator.close()
    }
  }
}

/** Returns the lines of LevelDB's LOG file about data that it dropped on open. */
async function droppedByLevel(directory: string): Promise<string[]> {
  try {
    const text = await readFile(join(directory, 'LOG'), 'utf8')
    return text.match(/\S+: dropping \d+ bytes; .*/g) ?? []
  } catch (error) {
    // LevelDB also works without a log file of its own, for example on a full disk.
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}
