/** Answers queries about stored build events, reading one segment at a time. Any submitter can forge the data. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { stripVTControlCharacters } from 'node:util'
import type * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { blobOf, type Tree } from '../../wire/core/tree.ts'
import {
  AttemptRow,
  EVENT_LIST_MAX,
  EVENT_SUMMARY_FILE,
  EventSummary,
  FileSetRow,
  TargetRow,
  TargetStatus,
  type BuildTargets,
  type EventFile,
  type EventTable,
  type TargetDetail,
  type TargetList,
  type TargetListQuery,
} from '../../wire/jobs/build-events.ts'
import { attemptNameOf } from '../../views/build-event-names.ts'

const TAIL_CHARS = 64 * 1024
/** Maximum number of file sets that are followed for one target. */
const SETS_MAX = 100_000
/** Moves the cursor up and erases that line, as Bazel does to redraw its progress bar. */
const ERASE_LINE = '\x1b[1A\x1b[K'

export class EventReader {
  readonly #tree: Tree
  readonly #read: (ref: BlobRef) => Promise<Uint8Array>

  constructor(tree: Tree, read: (ref: BlobRef) => Promise<Uint8Array>) {
    this.#tree = tree
    this.#read = read
  }

  async targets(query: TargetListQuery): Promise<BuildTargets> {
    const [text = ''] = await Array.fromAsync(
      this.#texts(this.#segments(EVENT_SUMMARY_FILE).slice(0, 1)),
    )
    const { notes, targets, tests } = parseLine(EventSummary, text)
    return {
      notes,
      targets: { counts: targets, ...(await this.#list('targets', query)) },
      tests: { counts: tests, ...(await this.#list('tests', query)) },
    }
  }

  async #list(
    table: EventTable,
    { filter, limit }: TargetListQuery,
  ): Promise<Omit<TargetList, 'counts'>> {
    const byStatus = new Map(TargetStatus.options.map((status) => [status, new Array<TargetRow>()]))
    let matchCount = 0
    for await (const rows of this.#rows(this.#segments(table), TargetRow, filter))
      for (const row of rows) {
        if (!row.label.includes(filter)) continue
        matchCount += 1
        const listed = byStatus.get(row.status) ?? []
        if (listed.length < limit) listed.push({ ...row, sets: undefined })
      }
    return { matchCount, rows: [...byStatus.values()].flat().slice(0, limit) }
  }

  async target(label: string): Promise<TargetDetail> {
    const targets = await this.#withLabel('targets', TargetRow, label)
    const attempts = await this.#withLabel('attempts', AttemptRow, label)
    const all = attempts.flatMap(({ numbers }) => numbers ?? [])
    for (const row of attempts) if (row.numbers) row.name = attemptNameOf(row.numbers, all)
    return {
      attempts,
      outputs: await this.#filesOf(new Set(targets.flatMap(({ sets = [] }) => sets))),
    }
  }

  async #withLabel<T extends { label: string }>(
    table: EventTable,
    schema: z.ZodType<T>,
    label: string,
  ): Promise<T[]> {
    const found: T[] = []
    for await (const rows of this.#rows(this.#segments(table), schema, label))
      for (const row of rows)
        if (row.label === label && found.push(row) === EVENT_LIST_MAX) return found
    return found
  }

  /** Bazel sends a set before any set that contains it, so one backward pass finds all nested sets. */
  async #filesOf(wanted: Set<string>): Promise<EventFile[]> {
    const files = new Map<string, EventFile>()
    for await (const rows of this.#rows(this.#segments('sets').toReversed(), FileSetRow, '')) {
      for (const row of rows.toReversed()) {
        if (!wanted.delete(row.id)) continue
        for (const file of row.files) files.set(`${file.name} ${file.blob?.digest}`, file)
        if (wanted.size < SETS_MAX) for (const id of row.sets) wanted.add(id)
      }
      if (wanted.size === 0 || files.size >= EVENT_LIST_MAX) break
    }
    return [...files.values().take(EVENT_LIST_MAX)]
  }

  /** Yields the console output as plain text. */
  async *console(): AsyncGenerator<string> {
    for await (const text of this.#texts(this.#segments('console')))
      yield stripVTControlCharacters(withoutErasedLines(text))
  }

  /** Returns the end of the console output, with its colours. */
  async consoleTail(): Promise<string> {
    const texts = await Array.fromAsync(this.#texts(this.#segments('console').slice(-2)))
    return withoutErasedLines(texts.join('')).slice(-TAIL_CHARS)
  }

  #segments(prefix: string): BlobRef[] {
    return this.#tree.flatMap(({ name, entry }) =>
      name.startsWith(prefix) ? (blobOf(entry) ?? []) : [],
    )
  }

  async *#texts(segments: readonly BlobRef[]): AsyncGenerator<string> {
    for (const segment of segments) {
      yield new TextDecoder().decode(await this.#read(segment))
      await nextTurn()
    }
  }

  /** Yields the rows of each segment. Only lines that contain `needle` are parsed. */
  async *#rows<T>(
    segments: readonly BlobRef[],
    schema: z.ZodType<T>,
    needle: string,
  ): AsyncGenerator<T[]> {
    const escaped = JSON.stringify(needle).slice(1, -1)
    for await (const text of this.#texts(segments))
      yield text
        .split('\n')
        .filter((line) => line !== '' && line.includes(escaped))
        .map((line) => parseLine(schema, line))
  }
}

function parseLine<T>(schema: z.ZodType<T>, line: string): T {
  try {
    return parseWith(schema, JSON.parse(line), 'build event')
  } catch (error) {
    throw error instanceof SyntaxError
      ? new MeshError('MESH0210', 'a stored build event is not JSON')
      : error
  }
}

function withoutErasedLines(text: string): string {
  const lines: string[] = []
  for (const line of text.replaceAll('\r', '').split('\n')) {
    const redrawn = line.split(ERASE_LINE)
    lines.length = Math.max(0, lines.length - redrawn.length + 1)
    lines.push(redrawn.at(-1) ?? '')
  }
  return lines.join('\n')
}
