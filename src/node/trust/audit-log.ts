/**
 * The append-only audit log: one JSON line per executed or denied command. Only rotation of old files removes lines.
 * Each entry also goes to the node's log, for external log collection.
 */
import { open, readdir, readFile, rm, stat, type FileHandle } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { AuditEntry, type AuditQuery } from '../../wire/trust/audit-entries.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

const FILE_BYTES_MAX = 8 * 1024 * 1024
const FILES_MAX = 64
const NAME = /^(\d{8})\.ndjson$/
const NOTE_CHARS_MAX = 512
const TO_CHARS_MAX = 128

export interface AuditLogDeps {
  readonly clock: Clock
  readonly log: Logger
}

export class AuditLog implements AsyncDisposable {
  readonly #deps: AuditLogDeps
  readonly #directory: string
  #file: { readonly handle: FileHandle; bytes: number } | undefined
  #waiting: string[] = []
  readonly #written = new SerialQueue()

  constructor(deps: AuditLogDeps, { directory }: { readonly directory: string }) {
    this.#deps = deps
    this.#directory = directory
  }

  /** Appends an entry and resolves once it would survive a process crash. Write errors are only logged. */
  async add({
    to,
    note = '',
    ...deed
  }: Omit<AuditEntry, 'at' | 'note'> & { readonly note?: string }): Promise<void> {
    const { clock, log } = this.#deps
    const at = new Date(clock.wallMs()).toISOString()
    const whole: AuditEntry = {
      at,
      ...deed,
      to: to.slice(0, TO_CHARS_MAX),
      note: note.slice(0, NOTE_CHARS_MAX),
    }
    log.info(whole, 'audit')
    this.#waiting.push(`${JSON.stringify(whole)}\n`)
    await this.#written
      .run(() => this.#write())
      .catch((error: unknown) => log.error({ err: error }, 'the audit log cannot be written'))
  }

  /** Returns the matching entries, newest first; with `did`, only those of this operation. */
  async read({ user, sinceWallMs, limit }: AuditQuery, did?: string): Promise<AuditEntry[]> {
    const found: AuditEntry[] = []
    for (const number of (await this.#numbers()).toReversed()) {
      const text = await readFile(this.#path(number), 'utf8')
      for (const line of text.split('\n').toReversed()) {
        const deed = parse(line)
        if (deed === undefined) continue
        if (Date.parse(deed.at) < sinceWallMs) return found
        if (did !== undefined && deed.did !== did) continue
        if (user === undefined || deed.by === user || deed.by.startsWith(`${user}/`))
          found.push(deed)
        if (found.length >= limit) return found
      }
    }
    return found
  }

  async #write(): Promise<void> {
    const lines = this.#waiting.splice(0).join('')
    if (lines === '') return
    const file = await this.#open()
    await file.handle.appendFile(lines)
    file.bytes += Buffer.byteLength(lines)
  }

  async #open() {
    const before = this.#file
    if (before !== undefined && before.bytes < FILE_BYTES_MAX) return before
    await before?.handle.close()
    await makeDirectories(this.#directory, 0o700)
    const numbers = await this.#numbers()
    const last = numbers.at(-1) ?? 0
    const bytes = last === 0 ? FILE_BYTES_MAX : (await stat(this.#path(last))).size
    const isFull = bytes >= FILE_BYTES_MAX
    if (isFull)
      for (const old of numbers.slice(0, Math.max(0, numbers.length + 1 - FILES_MAX)))
        await rm(this.#path(old))
    const handle = await open(this.#path(isFull ? last + 1 : last), 'a', 0o600)
    // Start on a new line, since a crash may have cut off the last one.
    if (!isFull) await handle.appendFile('\n')
    this.#file = { handle, bytes: isFull ? 0 : bytes }
    return this.#file
  }

  async #numbers(): Promise<number[]> {
    let names: string[]
    try {
      names = await readdir(this.#directory)
    } catch (error) {
      if (hasCode(error, 'ENOENT')) return []
      throw error
    }
    return names
      .flatMap((name) => NAME.exec(name)?.[1] ?? [])
      .map(Number)
      .toSorted((a, b) => a - b)
  }

  #path(number: number): string {
    return join(this.#directory, `${String(number).padStart(8, '0')}.ndjson`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#written.settled()
    await this.#file?.handle.close()
  }
}

/** Parses a line, or returns undefined if a crash truncated it. */
function parse(line: string): AuditEntry | undefined {
  try {
    return AuditEntry.safeParse(JSON.parse(line)).data
  } catch {
    return undefined
  }
}
