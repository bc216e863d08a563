/**
 * An ordered list of values in etcd, which only the leader writes.
 *
 * | key | value |
 * |---|---|
 * | `NAME/head/GENERATION` | nothing: the highest generation that has a head counts |
 * | `NAME/part/GENERATION/NUMBER` | a flag for the last part of a batch, and up to 1 MiB of the batch |
 *
 * A batch counts once its last part is there. A generation is named after the one before it, and not after a revision of
 * etcd, which starts low again in a copy.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MeshError } from '../../base/errors.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import { prefixEndOf, type EtcdMutation } from './etcd-space.ts'
import type { StateRows, Term } from './term.ts'

/** Maximum size of one part, below etcd's request limit of 1.5 MiB. */
const PART_BYTES = 1024 * 1024
const LENGTH_BYTES = 4
const JUDGED_PER_TURN = 500

interface LogContent {
  readonly generation: string
  readonly partCount: number
  readonly values: Uint8Array[]
}

const hex = (value: number): string => value.toString(16).padStart(14, '0')
const sizeOf = (values: readonly Uint8Array[]): number =>
  values.reduce((sum, { byteLength }) => sum + byteLength, 0)

function generationIn(state: StateRows, name: string): string {
  const start = `${name}/head/`
  const heads = state.keys().filter((key) => key.startsWith(start))
  return heads.toArray().toSorted().at(-1)?.slice(start.length) ?? '0'
}

/** Returns the id `A-(B+1)` for the log's next compacted copy. Old releases wrote their term as A. */
function successorOf(generation: string): string {
  const [first = 0, second = 0] = generation.split('-').map((part) => Number.parseInt(part, 16))
  return `${hex(first)}-${hex(second + 1)}`
}

/** Splits a batch into its values, without copying if the batch has a single part. */
function valuesIn(parts: readonly Uint8Array[]): Uint8Array[] {
  const pieces = parts.map(({ buffer, byteOffset, byteLength }) =>
    Buffer.from(buffer, byteOffset + 1, byteLength - 1),
  )
  const batch = (pieces.length === 1 ? pieces[0] : undefined) ?? Buffer.concat(pieces)
  const values: Uint8Array[] = []
  for (let from = 0; from < batch.byteLength;) {
    const end = from + LENGTH_BYTES + batch.readUInt32BE(from)
    values.push(batch.subarray(from + LENGTH_BYTES, end))
    from = end
  }
  return values
}

/** Reads the log `name` from the state rows. Throws MESH0109 if parts are missing. */
export function readEtcdLog(state: StateRows, name: string): LogContent {
  const generation = generationIn(state, name)
  const start = `${name}/part/${generation}/`
  const total = state.keys().reduce((sum, key) => sum + Number(key.startsWith(start)), 0)
  const values: Uint8Array[] = []
  const parts: Uint8Array[] = []
  for (let number = 0; number < total; number++) {
    const part = state.get(start + hex(number))
    if (part === undefined)
      throw new MeshError('MESH0109', `part ${number} of the ${name} is missing in etcd`, {
        where: start,
        hints: ['restore a backup under another prefix: mesh-node restore FILE'],
      })
    parts.push(part)
    if (part[0] !== 0) for (const value of valuesIn(parts.splice(0))) values.push(value)
  }
  return { generation, partCount: total - parts.length, values }
}

export class EtcdLog {
  /** Number of durable values in the log. `sizeBytes` is their total size. */
  length: number
  sizeBytes: number
  readonly #term: Term
  readonly #name: string
  #generation: string
  #partCount: number
  readonly #queue = new SerialQueue()

  /** Loads the log `name` from the leader's copy of the state. Throws MESH0109 if the log is damaged. */
  constructor(term: Term, name: string) {
    const { generation, partCount, values } = readEtcdLog(term.rows, name)
    this.#term = term
    this.#name = name
    this.#generation = generation
    this.#partCount = partCount
    this.length = values.length
    this.sizeBytes = sizeOf(values)
  }

  /** Returns all durable values, from the leader's in-memory copy of the state. */
  values(): Uint8Array[] {
    return readEtcdLog(this.#term.rows, this.#name).values.slice(0, this.length)
  }

  /** Appends the values atomically. Throws MESH0116. */
  append(values: readonly Uint8Array[]): Promise<void> {
    return this.#queue.run(async () => {
      this.#partCount = await this.#writeBatch(this.#generation, this.#partCount, values)
      this.length += values.length
      this.sizeBytes += sizeOf(values)
    })
  }

  /** Compacts the log to the values that pass `isKept`, plus `more`. May overlap with appends, but not with itself. */
  async rewrite(
    isKept: (value: Uint8Array) => boolean,
    more: readonly Uint8Array[],
  ): Promise<void> {
    const name = this.#name
    const generation = successorOf(this.#generation)
    const judged = this.values()
    const kept: Uint8Array[] = []
    for (const [at, value] of judged.entries()) {
      if (at % JUDGED_PER_TURN === JUDGED_PER_TURN - 1) await nextTurn()
      if (isKept(value)) kept.push(value)
    }
    const first = kept.concat(more)
    // Delete any keys that an earlier leader left from an unfinished compaction.
    await this.#term.write([
      { delete: `${name}/part/${generation}`, end: prefixEndOf(`${name}/part/`) },
    ])
    const written = await this.#writeBatch(generation, 0, first)
    await this.#queue.run(async () => {
      const later = this.values().slice(judged.length)
      const partCount = await this.#writeBatch(generation, written, later)
      await this.#term.write([{ put: `${name}/head/${generation}`, value: new Uint8Array() }])
      this.#generation = generation
      this.#partCount = partCount
      this.length = first.length + later.length
      this.sizeBytes = sizeOf(first) + sizeOf(later)
    })
    await this.#term.write(
      ['head', 'part'].map((kind) => ({
        delete: `${name}/${kind}/`,
        end: `${name}/${kind}/${generation}`,
      })),
    )
  }

  /** Writes the values to etcd in numbered chunks, and returns the next chunk's number. */
  async #writeBatch(
    generation: string,
    first: number,
    values: readonly Uint8Array[],
  ): Promise<number> {
    const batch = Buffer.allocUnsafe(sizeOf(values) + LENGTH_BYTES * values.length)
    let end = 0
    for (const value of values) {
      end = batch.writeUInt32BE(value.byteLength, end)
      batch.set(value, end)
      end += value.byteLength
    }
    let number = first
    for (let at = 0; at < end; at += PART_BYTES) {
      const value = Buffer.concat([
        Buffer.of(Number(at + PART_BYTES >= end)),
        batch.subarray(at, at + PART_BYTES),
      ])
      await this.#term.write([{ put: `${this.#name}/part/${generation}/${hex(number++)}`, value }])
    }
    return number
  }
}

export const deleteLogChange = (name: string): EtcdMutation => ({
  delete: `${name}/`,
  end: prefixEndOf(`${name}/`),
})
