/**
 * Who did what: one line of JSON for each order that was obeyed or denied, only ever added to. Old files go when
 * there are too many; nothing else removes or changes a line. Each is in the node's own log as well, for those who
 * keep that elsewhere.
 */
import { open, readdir, readFile, rm, stat, type FileHandle } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { Deed, type DeedQuery } from '../../wire/trust/audit-entries.ts'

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
  /** Lines that wait for the write that is under way, and are then written together. */
  #waiting: string[] = []
  #written: Promise<void> = Promise.resolve()

  constructor(deps: AuditLogDeps, { directory }: { readonly directory: string }) {
    this.#deps = deps
    this.#directory = directory
  }

  /** Resolves when a crash of this process cannot lose it. A full disk stops nobody from working. */
  async add({
    to,
    note = '',
    ...deed
  }: Omit<Deed, 'at' | 'note'> & { readonly note?: string }): Promise<void> {
    const { clock, log } = this.#deps
    const at = new Date(clock.wallMs()).toISOString()
    const whole: Deed = {
      at,
      ...deed,
      to: to.slice(0, TO_CHARS_MAX),
      note: note.slice(0, NOTE_CHARS_MAX),
    }
    log.info(whole, 'audit')
    this.#waiting.push(`${JSON.stringify(whole)}\n`)
    this.#written = this.#written
      .then(() => this.#write())
      .catch((error: unknown) => log.error({ err: error }, 'the audit log cannot be written'))
    await this.#written
  }

  /** The newest first. */
  async read({ user, sinceWallMs, limit }: DeedQuery): Promise<Deed[]> {
    const found: Deed[] = []
    for (const number of (await this.#numbers()).toReversed()) {
      const text = await readFile(this.#path(number), 'utf8')
      for (const line of text.split('\n').toReversed()) {
        const deed = parse(line)
        if (deed === undefined) continue
        if (Date.parse(deed.at) < sinceWallMs) return found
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
    // A crash may have cut off the last line.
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
    await this.#written
    await this.#file?.handle.close()
  }
}

/** Undefined for a line that a crash cut off. */
function parse(line: string): Deed | undefined {
  try {
    return Deed.safeParse(JSON.parse(line)).data
  } catch {
    return undefined
  }
}
