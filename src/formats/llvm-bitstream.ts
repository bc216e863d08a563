/** Reads and writes the blocks and records of LLVM's bitstream container (llvm.org/docs/BitCodeFormat.html). Pure. */

const ID = { endBlock: 0, enterBlock: 1, defineAbbreviation: 2, record: 3, firstAbbreviation: 4 }
const ENCODING = { fixed: 1, variable: 2, array: 3, char6: 4, blob: 5 }
const CHAR6 = 'abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._'

export interface Block {
  readonly id: number
  /** The width of the block's abbreviation ids, in bits. */
  readonly idWidth: number
  /** Byte offsets of the contents. The four bytes before `start` hold their length in 32-bit words. */
  readonly start: number
  readonly end: number
}

/** A record's code, followed by its operands. A blob is given as its start and end offset. Only values that may not fit a number are bigints. */
export type BitRecord = (number | bigint)[]

type Operand = 'array' | 'blob' | (() => number | bigint)

/** Describes the top level of a file, after its magic number. */
export const topLevelOf = ({ byteLength }: Buffer): Block => ({
  id: -1,
  idWidth: 2,
  start: 4,
  end: byteLength,
})

/** Yields a block's records and inner blocks. Throws RangeError for malformed bytes and shared abbreviations. */
export function* entriesOf(
  bytes: Buffer,
  { idWidth, start, end }: Block,
): Generator<Block | BitRecord> {
  const bits = new BitReader(bytes.subarray(0, end), start)
  const abbreviations: Operand[][] = []
  for (let id = bits.fixed(idWidth); id !== ID.endBlock; id = bits.fixed(idWidth))
    if (id === ID.enterBlock) yield bits.skipBlock()
    else if (id === ID.defineAbbreviation) abbreviations.push(bits.list(5, () => bits.operand()))
    else if (id === ID.record) yield [bits.variable(6), ...bits.list(6, () => bits.wide(6))]
    else yield bits.abbreviated(abbreviations[id - ID.firstAbbreviation])
}

/** Encodes the contents of a block, without abbreviations. */
export function encodeRecords(records: readonly BitRecord[], idWidth: number): Buffer {
  const bytes: number[] = []
  let at = 0
  let pending = 0
  const fixed = (value: number, width: number): void => {
    pending |= value << (at & 7)
    for (at += width; bytes.length < at >> 3; pending >>= 8) bytes.push(pending & 255)
  }
  const variable = (value: number | bigint): void => {
    if (value < 32) return fixed(Number(value), 6)
    fixed(32 + (typeof value === 'number' ? value % 32 : Number(value & 31n)), 6)
    variable(typeof value === 'number' ? Math.floor(value / 32) : value >> 5n)
  }
  for (const [code = 0, ...operands] of records) {
    fixed(ID.record, idWidth)
    for (const value of [code, operands.length, ...operands]) variable(value)
  }
  fixed(ID.endBlock, idWidth)
  fixed(0, -at & 31)
  return Buffer.from(bytes)
}

class BitReader {
  readonly #bytes: Buffer
  #at: number

  constructor(bytes: Buffer, start: number) {
    this.#bytes = bytes
    this.#at = start * 8
  }

  fixed(width: number): number {
    if (width < 1 || width > 32) throw new RangeError(`a field has ${width} bits`)
    const shift = this.#at % 8
    const value = this.#bytes.readUIntLE((this.#at - shift) / 8, (shift + width + 7) >> 3)
    this.#at += width
    return Math.floor(value / (1 << shift)) % 2 ** width
  }

  variable(width: number): number {
    return Number(this.wide(width))
  }

  /** Reads a variable-width value of up to 64 bits. */
  wide(width: number, bitsLeft = 64): number | bigint {
    if (width < 2 || bitsLeft <= 0) throw new RangeError('a number is malformed')
    const more = 2 ** (width - 1)
    const low = this.fixed(width) - more
    if (low < 0) return low + more
    const high = this.wide(width, bitsLeft - width + 1)
    return high < 2 ** 52 / more
      ? Number(high) * more + low
      : BigInt(high) * BigInt(more) + BigInt(low)
  }

  list<T>(countWidth: number, read: () => T): T[] {
    const length = this.variable(countWidth)
    if (length > this.#bytes.byteLength * 8 - this.#at)
      throw new RangeError(`a list has ${length} elements`)
    return Array.from({ length }, read)
  }

  skipBlock(): Block {
    const [id, idWidth] = [this.variable(8), this.variable(4)]
    const start = Math.ceil(this.#at / 32) * 4 + 4
    const end = start + 4 * this.#bytes.readUInt32LE(start - 4)
    if (end > this.#bytes.byteLength) throw new RangeError(`block ${id} is truncated`)
    this.#at = end * 8
    return { id, idWidth, start, end }
  }

  #skipBlob(): [start: number, end: number] {
    const length = this.variable(6)
    const start = Math.ceil(this.#at / 32) * 4
    this.#at = Math.ceil((start + length) / 4) * 32
    return [start, start + length]
  }

  operand(): Operand {
    if (this.fixed(1) === 1) {
      const literal = this.variable(8)
      return () => literal
    }
    const encoding = this.fixed(3)
    if (encoding === ENCODING.array) return 'array'
    if (encoding === ENCODING.blob) return 'blob'
    if (encoding === ENCODING.char6) return () => CHAR6.charCodeAt(this.fixed(6))
    const width = this.variable(5)
    if (encoding === ENCODING.fixed) return () => this.fixed(width)
    if (encoding === ENCODING.variable) return () => this.wide(width)
    throw new RangeError(`an operand has the encoding ${encoding}`)
  }

  abbreviated(operands: readonly Operand[] | undefined): BitRecord {
    if (operands === undefined) throw new RangeError('an abbreviation is not defined')
    const record: BitRecord = []
    for (const [at, read] of operands.entries()) {
      const element = operands[at + 1]
      if (read === 'blob') record.push(...this.#skipBlob())
      else if (read !== 'array') record.push(read())
      else if (typeof element === 'function') return record.concat(this.list(6, element))
      else throw new RangeError('an array has no element type')
    }
    return record
  }
}
