/** Reads the list of input files from a precompiled header of clang, which is an LLVM bitstream. Pure. */

const CONTROL_BLOCK = 15
const INPUT_FILES_BLOCK = 16
const INPUT_FILE_RECORD = 1
const [END_BLOCK, ENTER_BLOCK, DEFINE_ABBREVIATION, UNABBREVIATED, FIRST_ABBREVIATION] = [
  0, 1, 2, 3, 4,
]
const [LITERAL, FIXED, VARIABLE, ARRAY, CHAR6, BLOB] = [0, 1, 2, 3, 4, 5]
const OPERANDS_MAX = 64

export interface PchInput {
  readonly path: string
  /** Whether clang compares the file's modification time. `-fno-pch-timestamp` turns that off. */
  readonly isTimed: boolean
}

interface Operand {
  readonly encoding: number
  readonly value: number
}

interface BitRecord {
  /** The record's code, and its scalar operands if it is abbreviated. */
  readonly values: number[]
  blob?: Buffer
}

/** `bytes` may be only the start of the file. Returns undefined if they do not contain the whole list. */
export function readPchInputs(bytes: Buffer): PchInput[] | undefined {
  if (bytes.toString('latin1', 0, 4) !== 'CPCH') return undefined
  try {
    const records = new Bitstream(bytes).recordsIn([CONTROL_BLOCK, INPUT_FILES_BLOCK], 2)
    const inputs = records.flatMap(({ values, blob }) => {
      if (values[0] !== INPUT_FILE_RECORD || blob === undefined) return []
      // Newer versions store the name as requested, whose length is the last operand, and then the resolved name.
      const length = values[8] ?? blob.byteLength
      return [blob.subarray(0, length), blob.subarray(length)]
        .filter((name) => name.byteLength > 0)
        .map((name) => ({ path: name.toString(), isTimed: values[3] !== 0 }))
    })
    return inputs.length === 0 ? undefined : inputs
  } catch (error) {
    if (error instanceof RangeError) return undefined
    throw error
  }
}

/** All methods throw RangeError on malformed or truncated input. */
class Bitstream {
  readonly #bytes: Buffer
  #bit = 32

  constructor(bytes: Buffer) {
    this.#bytes = bytes
  }

  /** Descends through the blocks with the ids in `path`, and returns the abbreviated records of the innermost one. */
  recordsIn(path: readonly number[], width: number): BitRecord[] {
    const abbreviations: Operand[][] = []
    const records: BitRecord[] = []
    for (let id = this.#fixed(width); id !== END_BLOCK; id = this.#fixed(width)) {
      if (id === ENTER_BLOCK) {
        const [block, innerWidth] = [this.#variable(8), this.#variable(4)]
        this.#align()
        const words = this.#fixed(32)
        if (block === path[0]) return this.recordsIn(path.slice(1), innerWidth)
        this.#bit += words * 32
      } else if (id === DEFINE_ABBREVIATION) abbreviations.push(this.#abbreviation())
      else if (id === UNABBREVIATED) {
        this.#variable(6)
        this.#skipArray({ encoding: VARIABLE, value: 6 })
      } else records.push(this.#record(abbreviations[id - FIRST_ABBREVIATION]))
    }
    return path.length === 0 ? records : []
  }

  #abbreviation(): Operand[] {
    const length = this.#variable(5)
    if (length > OPERANDS_MAX) throw new RangeError('too many operands')
    return Array.from({ length }, () => {
      if (this.#fixed(1) === 1) return { encoding: LITERAL, value: this.#variable(8) }
      const encoding = this.#fixed(3)
      return { encoding, value: encoding <= VARIABLE ? this.#variable(5) : 0 }
    })
  }

  #record(operands: readonly Operand[] | undefined): BitRecord {
    if (operands === undefined) throw new RangeError('unknown abbreviation')
    const record: BitRecord = { values: [] }
    for (const [at, operand] of operands.entries()) {
      if (operand.encoding === ARRAY) {
        this.#skipArray(operands[at + 1])
        break
      }
      if (operand.encoding === BLOB) record.blob = this.#blob()
      else record.values.push(operand.encoding === LITERAL ? operand.value : this.#scalar(operand))
    }
    return record
  }

  #blob(): Buffer {
    const length = this.#variable(6)
    this.#align()
    const start = this.#bit / 8
    this.#bit += length * 8
    this.#align()
    return this.#bytes.subarray(start, start + length)
  }

  #skipArray(element: Operand | undefined): void {
    for (let count = this.#variable(6); count > 0; count -= 1) this.#scalar(element)
  }

  #scalar(operand: Operand | undefined): number {
    if (operand?.encoding === FIXED) return this.#fixed(operand.value)
    if (operand?.encoding === VARIABLE) return this.#variable(operand.value)
    if (operand?.encoding === CHAR6) return this.#fixed(6)
    throw new RangeError('unknown encoding')
  }

  #fixed(width: number): number {
    if (!(width >= 1 && width <= 64)) throw new RangeError('invalid width')
    let value = 0
    for (let at = 0; at < width; at += 1, this.#bit += 1)
      value += ((this.#bytes.readUInt8(Math.floor(this.#bit / 8)) >> (this.#bit % 8)) & 1) * 2 ** at
    return value
  }

  #variable(width: number): number {
    for (let value = 0, shift = 0; shift < 64; shift += width - 1) {
      value += this.#fixed(width - 1) * 2 ** shift
      if (this.#fixed(1) === 0) return value
    }
    throw new RangeError('number too large')
  }

  #align(): void {
    this.#bit = Math.ceil(this.#bit / 32) * 32
  }
}
