/**
 * Retention of this node's finished attempts: their logs and, with `--keep-failed`, the build directories of failed
 * ones. Each record is one line of a file, and keeps its blobs in the store until it is removed.
 *
 * Records expire by age, or oldest first when their total size or count is over the limit; the reasons for the latest
 * removals are remembered. An attempt also gets a line when it begins, so that its log has owners after a crash. The file is not synced: a power cut may lose the newest records, never a blob.
 */
import { appendFileSync, closeSync, openSync } from 'node:fs'
import { readFile, rename, writeFile } from 'node:fs/promises'
import type { Logger } from 'pino'
import * as z from 'zod'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { diskSpace } from '../../io/fs/disk-space.ts'
import { formatDuration, formatSize } from '../../base/units.ts'
import { BlobRefJson, type Digest } from '../../wire/core/digest.ts'
import { AttemptId, JobId } from '../../wire/core/names.ts'
import { LogOwners } from '../../wire/logs/kept-logs.ts'
import { RUNNING_ATTEMPTS_MAX } from '../../wire/work/work-messages.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Maximum number of finished attempts retained. Each takes about 900 bytes of memory. */
const RECORDS_MAX = 100_000
/** Maximum number of evicted attempts for which the reason of the eviction is remembered. */
const GONE_MAX = 10_000
/** The file is compacted when it exceeds this many lines per live record. */
const LINES_PER_RECORD = 2
const LINES_SPARE = 1_000
/** Lifetime of the records' retainer. It is effectively infinite, because its blobs are released explicitly. */
const HOLD_MS = 100 * 365 * 24 * 3600 * 1000
const KEEP_BYTES_MAX = 10 * 1024 ** 3
const HOLDER = 'attempt records'

const AttemptRecord = z.object({
  v: z.literal(1),
  attempt: AttemptId,
  /** Empty if the log was recovered after a crash of the node, and the attempt's beginning was not on record. */
  job: z.union([JobId, z.literal('')]),
  /** Name of the derivation. */
  name: z.string(),
  system: z.string(),
  isolation: z.string(),
  /** Absent if the lease had none. */
  owners: LogOwners.optional(),
  /** The start of the build. */
  startedAtWall: z.int().optional(),
  endedAtWall: z.int(),
  /** The `kind` of the attempt's outcome. */
  end: z.string(),
  /** The last line of the log; null if the attempt succeeded. */
  lastLine: z.string().nullable(),
  log: BlobRefJson,
  /** The kept build directory: its root tree, and the total size of its files. */
  kept: BlobRefJson.extend({ treeBytes: z.int() }).nullable(),
})
export type AttemptRecord = z.infer<typeof AttemptRecord>

const AttemptOrigin = AttemptRecord.pick({
  attempt: true,
  job: true,
  name: true,
  system: true,
  isolation: true,
  owners: true,
})
export type AttemptOrigin = z.infer<typeof AttemptOrigin>

const Line = z.union([AttemptRecord, z.object({ begun: AttemptOrigin })])
type Line = z.infer<typeof Line>

interface Held {
  readonly digest: Digest
  readonly size: number
  readonly kind: 'file' | 'dir'
}

export interface RecordRetainers {
  change(
    holder: string,
    change: { readonly add: readonly Held[]; readonly remove: readonly Digest[] },
    ttlMs: number,
  ): boolean
}

export interface AttemptRecordsDeps {
  readonly clock: Clock
  readonly log: Pick<Logger, 'warn'>
  readonly retainers: RecordRetainers
  readonly onAdded?: (record: AttemptRecord) => void
}

export interface AttemptRecordsOptions {
  readonly path: string
  readonly keepMs: number
  readonly keepBytes: number
}

export class AttemptRecords {
  readonly #deps: AttemptRecordsDeps
  readonly #options: AttemptRecordsOptions
  /** Metadata of finished attempts by attempt ID, oldest first. */
  readonly #records = new Map<string, AttemptRecord>()
  /** The attempts that have begun, and have no record yet. */
  readonly #begun = new BoundedMap<string, AttemptOrigin>(RUNNING_ATTEMPTS_MAX)
  /** Removal reasons by attempt ID. */
  readonly #gone = new BoundedMap<string, string>(GONE_MAX)
  /** Number of retained attempts that reference each blob. */
  readonly #users = new Map<Digest, number>()
  #bytes = 0
  #lines = 0
  /** Descriptor of the file that lists the finished attempts, opened at the first append. */
  #file: number | undefined
  readonly #writing = new SerialQueue()

  private constructor(deps: AttemptRecordsDeps, options: AttemptRecordsOptions) {
    this.#deps = deps
    this.#options = options
  }

  /** Loads the list of finished attempts from its file, skipping unreadable lines. */
  static async open(
    deps: AttemptRecordsDeps,
    options: AttemptRecordsOptions,
  ): Promise<AttemptRecords> {
    const records = new AttemptRecords(deps, options)
    await records.#read()
    return records
  }

  /** Size limit of one kept build directory, so that it cannot evict the logs and directories of all other attempts. */
  get treeBytesMax(): number {
    return Math.floor(this.#options.keepBytes / 4)
  }

  get keepMs(): number {
    return this.#options.keepMs
  }

  stats(): { readonly count: number; readonly bytes: number } {
    return { count: this.#records.size, bytes: this.#bytes }
  }

  find(attempt: string): AttemptRecord | undefined {
    this.sweep()
    return this.#records.get(attempt)
  }

  all(): Iterable<AttemptRecord> {
    this.sweep()
    return this.#records.values()
  }

  begin(origin: AttemptOrigin): void {
    this.#begun.set(origin.attempt, origin)
    this.#append({ begun: origin })
  }

  /** Returns and forgets what `begin` was told, also by an earlier process. */
  takeBegun(attempt: string): AttemptOrigin | undefined {
    const origin = this.#begun.get(attempt)
    this.#begun.delete(attempt)
    return origin
  }

  /** Returns why the attempt's log is no longer retained, or undefined if no removal is known. */
  whyGone(attempt: string): string | undefined {
    return this.#gone.get(attempt)
  }

  add(record: AttemptRecord): void {
    this.#take(record)
    this.#deps.onAdded?.(record)
    this.sweep()
    this.#append(record)
  }

  #append(line: Line): void {
    this.#lines += 1
    // The line is short: writing it here costs less than handing it to a thread.
    this.#write(() => {
      this.#file ??= openSync(this.#options.path, 'a', 0o600)
      appendFileSync(this.#file, lineOf(line))
    })
  }

  /** Yields the root trees of the kept build directories. */
  *kept(): Generator<{ readonly digest: Digest; readonly size: number }> {
    for (const { kept } of this.#records.values()) if (kept !== null) yield kept
  }

  /** Evicts the older half, by size, of the retained logs and build directories. Called when the disk is full. */
  giveWay(): void {
    const leftBytes = this.#bytes / 2
    for (const record of this.#records.values()) {
      if (this.#bytes <= leftBytes) break
      this.#drop(record, 'the disk of its node was full')
    }
  }

  /** Evicts the logs and directories of finished attempts that exceed the age, size or count limit. */
  sweep(): void {
    const { keepMs, keepBytes } = this.#options
    const nowWall = this.#deps.clock.wallMs()
    for (const record of this.#records.values()) {
      const why =
        nowWall - record.endedAtWall >= keepMs
          ? `it was kept for ${formatDuration(keepMs)} (store.keep-logs)`
          : this.#bytes > keepBytes
            ? `logs may have ${formatSize(keepBytes)} together, and newer ones needed the room (store.keep-logs-size)`
            : this.#records.size > RECORDS_MAX
              ? `${RECORDS_MAX} newer attempts ran there`
              : undefined
      if (why === undefined) break
      this.#drop(record, why)
    }
    if (this.#lines > LINES_PER_RECORD * this.#liveLineCount + LINES_SPARE) this.#rewrite()
  }

  /** Waits for pending writes and closes the file. */
  async flush(): Promise<void> {
    this.#write(() => this.#close())
    await this.#writing.settled()
  }

  get #liveLineCount(): number {
    return this.#records.size + this.#begun.size
  }

  async #read(): Promise<void> {
    let text: string
    try {
      text = await readFile(this.#options.path, 'utf8')
    } catch (error) {
      if (hasCode(error, 'ENOENT')) return
      throw error
    }
    let damaged = 0
    for (const line of text.split('\n')) {
      if (line === '') continue
      this.#lines += 1
      const record = parseLine(line)
      if (record === undefined) damaged += 1
      else if ('begun' in record) this.#begun.set(record.begun.attempt, record.begun)
      else this.#take(record)
    }
    if (damaged > 0)
      this.#deps.log.warn(
        { path: this.#options.path, damaged },
        'records of attempts could not be read',
      )
    this.sweep()
    // Rewrite the file, or the next record would be appended to a torn line.
    if (damaged > 0 || !text.endsWith('\n')) this.#rewrite()
  }

  #take(record: AttemptRecord): void {
    const before = this.#records.get(record.attempt)
    if (before !== undefined) this.#drop(before, '')
    this.#gone.delete(record.attempt)
    this.#begun.delete(record.attempt)
    this.#records.set(record.attempt, record)
    this.#bytes += bytesOf(record)
    const add = heldBy(record).filter(({ digest }) => {
      const users = this.#users.get(digest) ?? 0
      this.#users.set(digest, users + 1)
      return users === 0
    })
    const logs = add.map((entry) => ({ ...entry, holder: 'logs' as const }))
    if (add.length > 0) this.#deps.retainers.change(HOLDER, { add: logs, remove: [] }, HOLD_MS)
  }

  #drop(record: AttemptRecord, why: string): void {
    this.#records.delete(record.attempt)
    this.#bytes -= bytesOf(record)
    const remove = heldBy(record).flatMap(({ digest }) => {
      const users = (this.#users.get(digest) ?? 1) - 1
      if (users > 0) {
        this.#users.set(digest, users)
        return []
      }
      this.#users.delete(digest)
      return [digest]
    })
    if (remove.length > 0) this.#deps.retainers.change(HOLDER, { add: [], remove }, HOLD_MS)
    this.#gone.set(record.attempt, why)
  }

  #rewrite(): void {
    this.#lines = this.#liveLineCount
    this.#write(async () => {
      const { path } = this.#options
      const lines = [...this.#records.values(), ...this.#begun.values().map((begun) => ({ begun }))]
      await writeFile(`${path}.new`, lines.map(lineOf), { mode: 0o600 })
      await rename(`${path}.new`, path)
      this.#close()
    })
  }

  #close(): void {
    const file = this.#file
    this.#file = undefined
    if (file !== undefined) closeSync(file)
  }

  /** Queues a write. If it fails, the record stays in memory until the process exits. */
  #write(work: () => Promise<void> | void): void {
    this.#writing
      .run(async () => work())
      .catch((error: unknown) => {
        this.#deps.log.warn({ err: error }, 'record of an attempt could not be written')
      })
  }
}

/** Returns the default size limit for logs: a small fraction of the disk and of the store's quota. */
export async function defaultLogRetentionBytes(
  directory: string,
  quotaBytes: number | undefined,
): Promise<number> {
  const { totalBytes } = await diskSpace(directory)
  const shares = [KEEP_BYTES_MAX, totalBytes / 20, (quotaBytes ?? Infinity) / 10]
  return Math.floor(Math.min(...shares))
}

const lineOf = (line: Line): string => `${JSON.stringify(line)}\n`

function parseLine(line: string): Line | undefined {
  try {
    return Line.safeParse(JSON.parse(line)).data
  } catch {
    return undefined // The line was truncated by a crash; the caller counts it as damaged.
  }
}

const bytesOf = ({ log, kept }: AttemptRecord): number => log.size + (kept?.treeBytes ?? 0)

function heldBy({ log, kept }: AttemptRecord): Held[] {
  const held: Held[] = [{ ...log, kind: 'file' }]
  if (kept !== null) held.push({ digest: kept.digest, size: kept.size, kind: 'dir' })
  return held
}
