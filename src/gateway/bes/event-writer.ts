/** Stores the rows, console output and test logs of one stream as a tree of blobs. Holds one segment per table in memory. */
import { messageOf } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { formatSize } from '../../base/units.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { encodeTree, type TreeEntry } from '../../wire/core/tree.ts'
import type { StoredEvents } from '../../wire/jobs/build-details.ts'
import {
  EVENT_SUMMARY_FILE,
  type EventFile,
  type EventRow,
  type EventSummary,
  type EventTable,
} from '../../wire/jobs/build-events.ts'
import { TOOL_LOGS_LABEL } from '../../views/build-event-names.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

const CONSOLE_BYTES_MAX = 16 * 1024 * 1024
const ROW_BYTES_MAX = 128 * 1024 * 1024
/** Limits of the logs that are kept with the events. Passed tests may use half, which leaves space for failures. */
const TEST_LOG_BYTES_MAX = 128 * 1024 * 1024
const TEST_LOGS_MAX = 20_000
const LOG_NAMES: ReadonlySet<string> = new Set(['test.log', 'test.xml', 'stdout', 'stderr'])
const SEGMENT_CHARS = 64 * 1024
const NOTES_MAX = 16

export interface EventWriterDeps {
  readonly store: Pick<BlobStore, 'put'>
  /** Changes the files whose blobs the sender may not read: naming a blob must not make it downloadable. */
  readonly restrict: (files: readonly EventFile[]) => Promise<void>
  /** Fetches blobs into the store, and returns those that it has then. */
  readonly fetch: (refs: readonly BlobRef[]) => Promise<readonly BlobRef[]>
}

export class EventWriter {
  readonly #deps: EventWriterDeps
  readonly #summary: EventSummary
  readonly #segments: TreeEntry[] = []
  readonly #openSegments = new Map<EventTable, string>()
  readonly #logs = new Map<Digest, BlobRef>()
  readonly #unfetchedLogs: BlobRef[] = []
  readonly #keptLogs: TreeEntry[] = []
  readonly #bytes = { console: 0, rows: 0, logs: 0 }
  readonly #pendingRows: EventRow[] = []
  #pendingConsole = ''
  readonly #writes = new SerialQueue()
  #isCut = false

  constructor(deps: EventWriterDeps, stream: string) {
    this.#deps = deps
    this.#summary = { v: 1, stream, targets: {}, tests: {}, notes: [] }
  }

  note(text: string): void {
    const { notes } = this.#summary
    const note = truncateText(text)
    if (notes.length < NOTES_MAX && !notes.includes(note)) notes.push(note)
  }

  /** Stops storing rows and console output. Targets and tests are still counted. */
  cut(reason: string): void {
    this.#isCut = true
    this.note(`The events were cut short: ${reason}.`)
  }

  add(added: EventRow): void {
    if (added.table === 'targets' || added.table === 'tests') {
      const counts = this.#summary[added.table]
      counts[added.row.status] = (counts[added.row.status] ?? 0) + 1
    }
    if (!this.#isCut) this.#pendingRows.push(added)
  }

  print(text: string): void {
    this.#bytes.console += Buffer.byteLength(text)
    if (this.#bytes.console > CONSOLE_BYTES_MAX)
      this.note(`The console output was cut short at ${formatSize(CONSOLE_BYTES_MAX)}.`)
    else if (!this.#isCut) this.#pendingConsole += text
  }

  /** Moves pending data to segments. Never rejects: a full disk cuts the events short. */
  flush(): Promise<void> {
    return this.#writes.run(() =>
      this.#flush().catch((error: unknown) => this.cut(messageOf(error))),
    )
  }

  async #flush(): Promise<void> {
    const rows = this.#pendingRows.splice(0)
    const printed = this.#pendingConsole
    this.#pendingConsole = ''
    if (printed !== '' && this.#append('console', printed)) await this.#seal('console')
    const files = rows.flatMap(({ row }) => ('files' in row ? row.files : []))
    await this.#deps.restrict(files)
    for (const { table, row } of rows) {
      const line = `${JSON.stringify(row)}\n`
      this.#bytes.rows += Buffer.byteLength(line)
      if (this.#bytes.rows > ROW_BYTES_MAX)
        return this.cut(`they exceed ${formatSize(ROW_BYTES_MAX)}`)
      if (table === 'attempts')
        for (const file of row.files)
          if (LOG_NAMES.has(file.name) || row.label === TOOL_LOGS_LABEL)
            this.#wantLog(file, ['passed', 'cached'].includes(row.status) ? 0.5 : 1)
      if (this.#append(table, line)) await this.#seal(table)
    }
  }

  /** Returns whether the table's open segment is full. */
  #append(table: EventTable, text: string): boolean {
    const segment = (this.#openSegments.get(table) ?? '') + text
    this.#openSegments.set(table, segment)
    return segment.length >= SEGMENT_CHARS
  }

  async #seal(table: EventTable): Promise<void> {
    this.#segments.push(await this.#storeSegment(table))
    this.#openSegments.delete(table)
  }

  #storeSegment(table: EventTable): Promise<TreeEntry> {
    const number = String(this.#segments.length).padStart(6, '0')
    return this.#storeFile(`${table}-${number}`, this.#openSegments.get(table) ?? '')
  }

  async #storeFile(name: string, text: string): Promise<TreeEntry> {
    return fileEntry(name, await this.#deps.store.put(Buffer.from(text)))
  }

  #wantLog({ blob, awaitedIn }: EventFile, share: number): void {
    if (awaitedIn !== undefined) return
    if (blob === undefined || blob.size === 0 || this.#logs.has(blob.digest)) return
    if (
      this.#logs.size >= share * TEST_LOGS_MAX ||
      this.#bytes.logs + blob.size > share * TEST_LOG_BYTES_MAX
    )
      return this.note(
        'Some test logs exceed the limit of a build, and last only as long as the cache has them.',
      )
    this.#bytes.logs += blob.size
    this.#logs.set(blob.digest, blob)
    this.#unfetchedLogs.push(blob)
  }

  /** Fetches the logs that the rows name, for the next snapshot. Returns whether there were any. */
  async keepLogs(): Promise<boolean> {
    if (this.#unfetchedLogs.length === 0) return false
    for (const blob of await this.#deps.fetch(this.#unfetchedLogs.splice(0)))
      this.#keptLogs.push(fileEntry(`log-${blob.digest}`, blob))
    return true
  }

  /** Stores everything received so far, and returns its tree. */
  async snapshot(): Promise<StoredEvents> {
    await this.flush()
    return this.#writes.run(async () => {
      const open = await Promise.all([
        this.#storeFile(EVENT_SUMMARY_FILE, JSON.stringify(this.#summary)),
        ...this.#openSegments.keys().map((table) => this.#storeSegment(table)),
      ])
      const entries = [...this.#segments, ...open, ...this.#keptLogs]
      const { digest, size } = await this.#deps.store.put(encodeTree(entries))
      return {
        digest,
        size,
        totalBytes: entries.reduce(
          (sum, { entry }) => sum + ('size' in entry ? entry.size : 0),
          size,
        ),
      }
    })
  }
}

const fileEntry = (name: string, { digest, size }: BlobRef): TreeEntry => ({
  name,
  entry: { kind: 'file', digest, size, executable: false },
})
