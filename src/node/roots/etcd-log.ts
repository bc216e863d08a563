/**
 * An ordered list of values in etcd, which only the leader writes.
 *
 * | key | value |
 * |---|---|
 * | `NAME/head/GENERATION` | nothing: the highest generation that has a head counts |
 * | `NAME/part/GENERATION/NUMBER` | a flag for the last part of a batch, and up to 1 MiB of the batch |
 *
 * A batch counts once its last part is there. A write that timed out may still take effect, so it is repeated with the
 * same key until it succeeds or the term is lost. A generation begins with the number of its term, so no key is ever
 * written with two contents within a term.
 */
import { MeshError } from '../../base/errors.ts'
import { nextTurn } from '../../io/async/map-limited.ts'
import { endOf, type Change, type EtcdSpace } from './etcd-space.ts'

/** etcd refuses a request of 1.5 MiB. */
const PART_BYTES = 1024 * 1024
const LENGTH_BYTES = 4
const READ_MS = 30_000
const JUDGED_PER_TURN = 500

/** The right to write, from an election until another root may have won one. */
export interface Term {
  /** The number is higher than that of every earlier term. */
  readonly number: number
  readonly lost: AbortSignal
  /** Repeats the write until it is durable. Throws MESH0116 once the term is lost. */
  write(changes: readonly Change[]): Promise<void>
}

export interface LogContent {
  readonly generation: string
  readonly partCount: number
  readonly values: Uint8Array[]
}

const hex = (value: number): string => value.toString(16).padStart(14, '0')
const sizeOf = (values: readonly Uint8Array[]): number =>
  values.reduce((sum, { byteLength }) => sum + byteLength, 0)

/** Throws MESH0109 if parts are missing, and what `EtcdSpace.read` throws. */
export async function readLog(space: EtcdSpace, name: string, at?: number): Promise<LogContent> {
  const heads = await space.read(`${name}/head/`, { limitMs: READ_MS, revision: at ?? 0 })
  const generation = heads.rows.at(-1)?.key.split('/').at(-1) ?? '0'
  const start = `${name}/part/${generation}/`
  const { rows } = await space.read(start, { limitMs: READ_MS, revision: heads.revision })
  const values: Uint8Array[] = []
  let partCount = 0
  for (const [number, { key, value }] of rows.entries()) {
    if (key !== start + hex(number))
      throw new MeshError('MESH0109', `part ${number} of the ${name} is missing in etcd`, {
        where: space.prefix + start,
        hints: ['restore a backup under another prefix: mesh-node restore FILE'],
      })
    if (value[0] === 0) continue
    const batch = Buffer.concat(
      rows.slice(partCount, number + 1).map((row) => row.value.subarray(1)),
    )
    for (let from = 0; from < batch.byteLength;) {
      const end = from + LENGTH_BYTES + batch.readUInt32BE(from)
      values.push(batch.subarray(from + LENGTH_BYTES, end))
      from = end
    }
    partCount = number + 1
  }
  return { generation, partCount, values }
}

export class EtcdLog {
  /** All durable values. A compaction needs them, and so reads nothing back. */
  values: Uint8Array[]
  sizeBytes: number
  readonly #term: Term
  readonly #name: string
  #generation: string
  #partCount: number
  #rewrites = 0
  #last: Promise<unknown> = Promise.resolve()

  constructor(term: Term, name: string, { generation, partCount, values }: LogContent) {
    this.#term = term
    this.#name = name
    this.#generation = generation
    this.#partCount = partCount
    this.values = values
    this.sizeBytes = sizeOf(values)
  }

  /** All of the values become durable, or none. Throws MESH0116. */
  append(values: readonly Uint8Array[]): Promise<void> {
    return this.#inTurn(async () => {
      this.#partCount = await this.#writeBatch(this.#generation, this.#partCount, values)
      for (const value of values) this.values.push(value)
      this.sizeBytes += sizeOf(values)
    })
  }

  /** Replaces the values up to now by those that are kept and `more`. Appends go on meanwhile. One call runs at a time. */
  async rewrite(
    isKept: (value: Uint8Array) => boolean,
    more: readonly Uint8Array[],
  ): Promise<void> {
    const name = this.#name
    const generation = `${hex(this.#term.number)}-${hex(++this.#rewrites)}`
    const judged = this.values.slice()
    const kept: Uint8Array[] = []
    for (const [at, value] of judged.entries()) {
      if (at % JUDGED_PER_TURN === JUDGED_PER_TURN - 1) await nextTurn()
      if (isKept(value)) kept.push(value)
    }
    const first = kept.concat(more)
    const written = await this.#writeBatch(generation, 0, first)
    await this.#inTurn(async () => {
      const later = this.values.slice(judged.length)
      const partCount = await this.#writeBatch(generation, written, later)
      await this.#term.write([{ put: `${name}/head/${generation}`, value: new Uint8Array() }])
      this.#generation = generation
      this.#partCount = partCount
      this.values = first.concat(later)
      this.sizeBytes = sizeOf(this.values)
    })
    await this.#term.write(
      ['head', 'part'].map((kind) => ({
        delete: `${name}/${kind}/`,
        end: `${name}/${kind}/${generation}`,
      })),
    )
  }

  /** Returns the number of the next part. */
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

  #inTurn(write: () => Promise<void>): Promise<void> {
    const turn = this.#last.then(write)
    this.#last = turn.catch(() => undefined)
    return turn
  }
}

export const removalOf = (name: string): Change => ({ delete: `${name}/`, end: endOf(`${name}/`) })
