/**
 * Preserves the files of a damaged journal for inspection or recovery.
 *
 * LevelDB rewrites its files on open, and drops data that it cannot read. So the files are hard-linked first, and the
 * links are removed if the journal is undamaged.
 */
import { existsSync, readFileSync } from 'node:fs'
import { copyFile, link, mkdir, readdir, rename, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { hasCode } from '../../../base/errors.ts'

/** Maximum number of damaged journals kept; the oldest is removed. */
const KEPT_MAX = 3
const REPORT = 'report.txt'

export class DamagedJournalArchive {
  readonly #directory: string
  readonly #opening: string
  readonly #kept: string

  constructor(directory: string) {
    this.#directory = directory
    this.#opening = `${directory}.opening`
    this.#kept = `${directory}.damaged`
  }

  /** Hard-links the files before the database is opened. Keeps any older links left by an interrupted startup. */
  async take(): Promise<void> {
    const names = await namesIn(this.#directory)
    if (names.length === 0 || existsSync(this.#opening)) return
    const draft = `${this.#opening}.new`
    await rm(draft, { recursive: true, force: true })
    await mkdir(draft, { recursive: true, mode: 0o700 })
    for (const name of names) {
      const [from, to] = [join(this.#directory, name), join(draft, name)]
      await link(from, to).catch((error: unknown) => {
        // The file system supports no hard links, or no more of them for this file.
        if (hasCode(error, 'EPERM', 'ENOTSUP', 'EMLINK')) return copyFile(from, to)
        throw error
      })
    }
    await rename(draft, this.#opening)
  }

  /** Removes the hard links to the journal's files. Call this if the database is undamaged or was never opened. */
  async drop(): Promise<void> {
    await rm(this.#opening, { recursive: true, force: true })
  }

  /** Keeps the files of a damaged database with a report. Returns the directory that they are in. */
  async keep(report: (place: string) => string): Promise<string> {
    await mkdir(this.#kept, { recursive: true, mode: 0o700 })
    const numbers = await this.#numbers()
    const place = join(this.#kept, String((numbers.at(-1) ?? 0) + 1))
    await rename(this.#opening, place)
    await writeFile(join(place, REPORT), `${report(place)}\n`)
    for (const number of numbers.slice(0, Math.max(0, numbers.length + 1 - KEPT_MAX)))
      await rm(join(this.#kept, String(number)), { recursive: true, force: true })
    return place
  }

  /** Returns a function that lists the damage reports, oldest first, except those whose directory has been removed. */
  async reports(): Promise<() => string[]> {
    const files = (await this.#numbers()).map((number) => join(this.#kept, String(number), REPORT))
    const reports = files
      .filter((file) => existsSync(file))
      .map((file) => ({ file, text: readFileSync(file, 'utf8').trim() }))
    return () => reports.filter(({ file }) => existsSync(file)).map(({ text }) => text)
  }

  async #numbers(): Promise<number[]> {
    const names = await namesIn(this.#kept)
    return names
      .filter((name) => /^\d+$/.test(name))
      .map(Number)
      .toSorted((a, b) => a - b)
  }
}

async function namesIn(directory: string): Promise<string[]> {
  try {
    return await readdir(directory)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}
