/** Reads the list of input files from a precompiled header of clang, which is an LLVM bitstream. Pure. */
import { entriesOf, topLevelOf, type Block } from './llvm-bitstream.ts'

const CONTROL_BLOCK = 15
const INPUT_FILES_BLOCK = 16
const INPUT_FILE_RECORD = 1

export interface PchInput {
  readonly path: string
  /** Whether clang compares the file's modification time. `-fno-pch-timestamp` turns that off. */
  readonly isTimed: boolean
}

/** `bytes` may be only the start of the file. Returns undefined if they do not contain the whole list. */
export function readPchInputs(bytes: Buffer): PchInput[] | undefined {
  if (bytes.toString('latin1', 0, 4) !== 'CPCH') return undefined
  try {
    const control = innerBlock(bytes, topLevelOf(bytes), CONTROL_BLOCK)
    const entries = [...entriesOf(bytes, innerBlock(bytes, control, INPUT_FILES_BLOCK))]
    const inputs = entries.flatMap((entry) => {
      if (!Array.isArray(entry) || entry[0] !== INPUT_FILE_RECORD) return []
      const values = entry.map(Number)
      const blob = bytes.subarray(...values.splice(-2))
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

function innerBlock(bytes: Buffer, outer: Block, id: number): Block {
  for (const entry of entriesOf(bytes, outer))
    if (!Array.isArray(entry) && entry.id === id) return entry
  throw new RangeError(`block ${id} is missing`)
}
