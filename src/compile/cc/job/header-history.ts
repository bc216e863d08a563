/**
 * The headers that one object has needed beyond those of the scan (docs/compile-path.md). They are only a prediction, which the trace of
 * each result checks. A worker can name a header only within the compile's include directories.
 */
import { basename, dirname } from 'node:path'
import { stripVTControlCharacters } from 'node:util'
import type { FileIndex } from '../../inputs/file-index.ts'
import { splitPath } from '../../inputs/split-path.ts'
import { LACKED_HEADER } from '../../job/derivation.ts'
import type { History, ObjectRecord } from '../../job/object-record.ts'
import type { Trace } from '../../trace/trace.ts'
import { latin1, parseHeaderLiteral, type HeaderName } from '../inputs/directives.ts'
import type { Inputs } from '../inputs/find-inputs.ts'
import { fromRelocatedPath, isInside, type Relocation } from './relocation.ts'

const NAMES_PER_TRACE_MAX = 64
const NOT_FOUND = /fatal error: (?:([^\n"]+): No such file or directory|'([^\n"]+)' file not found)/

export class HeaderHistory {
  readonly #record: Pick<ObjectRecord, 'history'>

  constructor(record: Pick<ObjectRecord, 'history'>) {
    this.#record = record
  }

  get(): History | undefined {
    return this.#record.history
  }

  set(history: History): void {
    this.#record.history = history
  }

  /** Returns whether one of the names is new. */
  add(names: readonly HeaderName[]): boolean {
    const known = new Set(this.get()?.headers)
    const added = new Set(names).difference(known)
    if (added.size > 0) this.set({ headers: [...known, ...added], usesClock: false })
    return added.size > 0
  }

  /** Forgets the headers that a successful compile did not use, since other machines' keys do not have them. */
  keepUsed({ read, found }: Trace): void {
    const last = this.get()
    if (last === undefined) return
    const used = new Set([...read, ...found].map((path) => latin1(basename(path))))
    this.set({
      ...last,
      headers: last.headers.filter((name) => used.has(basename(name.slice(1, -1)))),
    })
  }
}

/** Drops the names by which another machine could ask for a file outside the include directories. */
export const withinSearchPath = (names: readonly HeaderName[]): HeaderName[] =>
  names.filter((name) => parseHeaderLiteral(name) === name && !splitPath(name.slice(1, -1)).escapes)

interface Scanned {
  readonly index: FileIndex
  readonly inputs: Inputs
  readonly relocation: Relocation | undefined
}

/** Returns the headers that a job has looked for in vain, and that this machine may have. Throws LocalOnly. */
export function headersLackedBy(
  { index, inputs, relocation }: Scanned,
  trace: Trace,
  stderr: Buffer,
): HeaderName[] {
  const places = [...inputs.searchDirectories, ...inputs.includers]
  const names = trace.missing.flatMap((inJob) => {
    const path = fromRelocatedPath(inJob, relocation)
    const directory = index.walk(inputs.cwd, dirname(path))?.node
    const place = directory && places.find((one) => isInside(directory.path, one.path))
    if (!directory || !place || !index.walk(directory, basename(path))) return []
    return [`${directory.path}/${basename(path)}`.slice(place.path.length + 1)]
  })
  // A trace ends a path at its first missing directory, whereas the error message has the whole name.
  const [, ofGcc, ofClang] = NOT_FOUND.exec(stripVTControlCharacters(stderr.toString())) ?? []
  const named = trace.untraceable.includes(LACKED_HEADER) ? (ofGcc ?? ofClang) : undefined
  return (named === undefined ? names : [named])
    .filter((name) => !splitPath(name).escapes)
    .slice(0, NAMES_PER_TRACE_MAX)
    .map((name) => `"${latin1(name)}"`)
}
