/**
 * Reads and writes the history of sets in the root's durable state (ADR 75). Each value is JSON in gzip.
 *
 * `head/SET/` lists the runs, `changes/SET/RUN/` has what one has changed, and `rows/SET/BUCKET/RUN/` its chunks. A run
 * exists once the head lists it, so a write that a crash has interrupted is ignored, and later overwritten.
 */
import { promisify } from 'node:util'
import { gunzipSync, gzip } from 'node:zlib'
import { setImmediate as nextTurn } from 'node:timers/promises'
import * as z from 'zod'
import { MeshError } from '../../../base/errors.ts'
import { formatSize } from '../../../base/units.ts'
import { firstCurrentRunOf } from '../../../views/sets.ts'
import { Changes, LeftOut, OutcomeCounts, type RunSummary } from '../../../wire/api/sets.ts'
import { Supplier } from '../../../wire/jobs/path-decisions.ts'
import type { SetRows } from '../../state/durable-state.ts'
import { BUCKET_COUNT, BucketHistory, type Chunk } from './bucket-history.ts'

/** Beyond either limit, a set forgets the oldest tenth of its runs. */
export const SET_RUNS_MAX = 1_000
const SET_BYTES_MAX = 128 * 1024 * 1024
/** etcd takes 1.5 MiB in a request. */
const VALUE_BYTES_MAX = 1024 * 1024

export interface SetHead {
  readonly owner: z.infer<typeof Supplier>
  readonly sizeBytes: number
  /** Stored, since the list of sets cannot read the rows of each. */
  readonly current?: OutcomeCounts
  readonly runs: RunSummary[]
}

/** A request that was announced for a set. */
const Link = z.object({
  set: z.string(),
  by: Supplier,
  isBaseline: z.boolean(),
  atWall: z.int(),
  leftOut: LeftOut.optional(),
})
export type Link = z.infer<typeof Link>

/** Buckets and heads have thousands of entries, which only this module writes, and gzip has a checksum. */
const StoredHead = z.custom<SetHead>()
const StoredChunk = z.custom<Chunk>()

export const BUCKETS: readonly number[] = Array.from({ length: BUCKET_COUNT }, (_, at) => at)

const padded = (run: number): string => String(run).padStart(9, '0')
const headKey = (set: string): string => `head/${set}/`
const changesKey = (set: string, run: number): string => `changes/${set}/${padded(run)}/`
const bucketKey = (set: string, bucket: number): string => `rows/${set}/${bucket}/`
const chunkKey = (set: string, bucket: number, run: number): string =>
  `${bucketKey(set, bucket)}${padded(run)}/`
const lastWordOf = (key: string): string => key.split('/').at(-2) ?? ''

const decode = <T>(schema: z.ZodType<T>, bytes: Uint8Array): T =>
  schema.parse(JSON.parse(gunzipSync(bytes).toString()))

async function encode(value: unknown): Promise<Uint8Array> {
  const packed = await promisify(gzip)(JSON.stringify(value))
  // A copy, since zlib returns a part of a larger buffer, and a leader keeps each value.
  if (packed.byteLength <= VALUE_BYTES_MAX) return new Uint8Array(packed)
  throw new MeshError(
    'MESH0211',
    `a part of the set has ${formatSize(packed.byteLength)}, and the limit is ${formatSize(VALUE_BYTES_MAX)}`,
    { hints: ['divide its packages among several sets'] },
  )
}

const sizeOf = (values: Iterable<Uint8Array | null>): number =>
  Iterator.from(values).reduce((sum, value) => sum + (value?.byteLength ?? 0), 0)

export class SetStore {
  readonly #rows: SetRows

  constructor(rows: SetRows) {
    this.#rows = rows
  }

  async #all<T>(schema: z.ZodType<T>, prefix: string): Promise<Map<string, T>> {
    const rows = await this.#rows.range(prefix)
    return new Map(rows.map(([key, bytes]) => [lastWordOf(key), decode(schema, bytes)]))
  }

  heads(): Promise<Map<string, SetHead>> {
    return this.#all(StoredHead, 'head/')
  }

  async head(set: string): Promise<SetHead | undefined> {
    return (await this.#all(StoredHead, headKey(set))).get(set)
  }

  async writeHead(set: string, head: SetHead): Promise<void> {
    await this.#rows.write(new Map([[headKey(set), await encode(head)]]))
  }

  /** By the ids of their requests. */
  links(): Promise<Map<string, Link>> {
    return this.#all(Link, 'link/')
  }

  async writeLinks(links: ReadonlyMap<string, Link | null>): Promise<void> {
    const changes = new Map<string, Uint8Array | null>()
    for (const [id, link] of links) changes.set(`link/${id}/`, link && (await encode(link)))
    await this.#rows.write(changes)
  }

  async changes(set: string, run: number): Promise<Changes | undefined> {
    return (await this.#all(Changes, changesKey(set, run))).get(padded(run))
  }

  async bucket(set: string, { runs }: SetHead, bucket: number): Promise<BucketHistory> {
    const [first = 1, last = 0] = [runs[0]?.run, runs.at(-1)?.run]
    // A caller reads up to all buckets in a row, and the scheduler shares its thread.
    await nextTurn()
    const chunks = new Map<number, Chunk>()
    for (const [key, bytes] of await this.#rows.range(bucketKey(set, bucket))) {
      const run = Number(lastWordOf(key))
      if (run >= first && run <= last) chunks.set(run, decode(StoredChunk, bytes))
    }
    return new BucketHistory(chunks)
  }

  /** Adds a run, with one entry in `chunks` for each bucket. Throws MESH0211, MESH0503, and the errors of etcd. */
  async addRun(
    set: string,
    head: SetHead,
    run: { summary: RunSummary; changes: Changes; chunks: readonly (Chunk | undefined)[] },
  ): Promise<void> {
    const { summary, changes, chunks } = run
    const values = new Map<string, Uint8Array | null>()
    values.set(changesKey(set, summary.run), await encode(changes))
    for (const [bucket, chunk] of chunks.entries())
      values.set(chunkKey(set, bucket, summary.run), chunk ? await encode(chunk) : null)
    await this.#rows.write(values)
    const sizeBytes = head.sizeBytes + sizeOf(values.values())
    const grown = { ...head, sizeBytes, runs: [...head.runs, summary] }
    const counted = { ...grown, current: await this.#countCurrent(set, grown, summary) }
    await this.writeHead(set, counted)
    if (grown.runs.length > SET_RUNS_MAX || sizeBytes > SET_BYTES_MAX)
      await this.#forgetOldest(set, counted)
  }

  async #countCurrent(set: string, head: SetHead, last: RunSummary): Promise<OutcomeCounts> {
    if (last.state === 'cancelled' && head.current) return head.current
    const since = firstCurrentRunOf(head.runs) ?? last.run
    if (since === last.run) return OutcomeCounts.parse(last.counts)
    const counts = { total: 0, succeeded: 0, failed: 0, blocked: 0, unknown: 0 }
    for (const bucket of BUCKETS)
      for (const { outcome } of (await this.bucket(set, head, bucket)).rowsAt(last.run, since)) {
        counts.total += 1
        counts[outcome] += 1
      }
    return counts
  }

  async #forgetOldest(set: string, head: SetHead): Promise<void> {
    const runs = head.runs.slice(Math.ceil(head.runs.length / 10))
    const [first, last] = [runs[0]?.run, runs.at(-1)?.run]
    if (first === undefined || last === undefined) return
    for (const bucket of BUCKETS) {
      const folded = (await this.bucket(set, head, bucket)).folded(first, last)
      await this.#rows.write(new Map([[chunkKey(set, bucket, first), await encode(folded)]]))
    }
    const stored = await this.#valuesOf(set)
    const { old = [], kept = [] } = Object.groupBy(stored, ([key]) =>
      Number(lastWordOf(key)) < first ? 'old' : 'kept',
    )
    await this.writeHead(set, { ...head, runs, sizeBytes: sizeOf(kept.map(([, value]) => value)) })
    await this.#rows.write(new Map(old.map(([key]) => [key, null])))
  }

  async #valuesOf(set: string): Promise<[string, Uint8Array][]> {
    return [
      ...(await this.#rows.range(`changes/${set}/`)),
      ...(await this.#rows.range(`rows/${set}/`)),
    ]
  }

  async remove(set: string): Promise<void> {
    const keys = [headKey(set), ...(await this.#valuesOf(set)).map(([key]) => key)]
    await this.#rows.write(new Map(keys.map((key) => [key, null])))
  }
}
