/** Counts the files skipped during an image import, for a summary to the user. */
import { plural } from '../../base/units.ts'

type Reason = 'socket' | 'pipe' | 'device' | 'special' | 'unreadable' | 'system'

const EXAMPLES_MAX = 3
const WORDS: Readonly<Record<Exclude<Reason, 'system'>, string>> = {
  socket: 'socket',
  pipe: 'pipe',
  device: 'device',
  special: 'special file',
  unreadable: 'unreadable file',
}

/** Directories that are populated at run time, and left empty in images. */
const SYSTEM_FOLDERS = ['dev', 'proc', 'run', 'sys']

/** Returns whether a path is below /dev, /proc, /run or /sys. */
export function isInRuntimeDirectory(relative: string): boolean {
  const slash = relative.indexOf('/')
  return slash !== -1 && SYSTEM_FOLDERS.includes(relative.slice(0, slash))
}

export class SkippedFiles {
  readonly #counts = new Map<Reason, number>()
  readonly #unreadable: string[] = []

  add(reason: Reason, path: string): void {
    this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + 1)
    if (reason === 'unreadable' && this.#unreadable.length < EXAMPLES_MAX)
      this.#unreadable.push(path)
  }

  get counts(): Readonly<Record<string, number>> {
    return Object.fromEntries(this.#counts)
  }

  /** A one-line summary; undefined if nothing was skipped. */
  get line(): string | undefined {
    const phrases = [...this.#counts].map(([reason, count]) =>
      reason === 'system'
        ? `${count} ${count === 1 ? 'entry' : 'entries'} below /dev, /proc, /run and /sys`
        : plural(count, WORDS[reason]),
    )
    if (phrases.length === 0) return undefined
    const examples = this.#unreadable.length === 0 ? '' : ` (${this.#unreadable.join(', ')} ...)`
    return `left out: ${phrases.join(', ')}${examples}`
  }
}
