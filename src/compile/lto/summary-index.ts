/**
 * Rewrites the summary index of one back end so that equal links have equal bytes. The index names the files to import
 * from, and lld's name for an archive member contains its offset and the linker's pid. Pure.
 */
import {
  encodeRecords,
  entriesOf,
  topLevelOf,
  type BitRecord,
  type Block,
} from '../../formats/llvm-bitstream.ts'
import { sortSummaries } from './summary-order.ts'

const MAGIC = 0x4243c0de
const BLOCK = { module: 8, modulePaths: 19, summaries: 20 }
const RECORD = { path: 1, hash: 2 }

export interface NormalizedIndex {
  readonly bytes: Buffer
  /** The new path of each module, by its old one. */
  readonly paths: Map<string, string>
}

/** Numbers the modules in `directory`. Their paths keep their order, in which LLVM imports from them. Throws RangeError. */
export function normalizeIndex(index: Buffer, directory: string): NormalizedIndex {
  if (index.readUInt32BE(0) !== MAGIC) throw new RangeError('the file is not bitcode')
  const paths = new Map<string, string>()
  const bytes = rewriteBlock(index, BLOCK.modulePaths, (records) => {
    if (records.some(([code]) => code !== RECORD.path && code !== RECORD.hash))
      throw new RangeError('the table of modules has an unknown record')
    const modules = records
      .filter(([code]) => code === RECORD.path)
      .map((record) => ({ record, path: Buffer.from(record.splice(2).map(Number)) }))
      .toSorted((a, b) => a.path.compare(b.path))
    for (const [at, { record, path }] of modules.entries()) {
      const renamed = `${directory}/${String(at).padStart(6, '0')}.o`
      record.push(...Buffer.from(renamed))
      paths.set(path.toString(), renamed)
    }
    return records
  })
  try {
    return { bytes: rewriteBlock(bytes, BLOCK.summaries, sortSummaries), paths }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error
    // Summaries in the linker's order are valid too, and only give fewer cache hits.
    return { bytes, paths }
  }
}

function rewriteBlock(
  index: Buffer,
  id: number,
  change: (records: BitRecord[]) => BitRecord[],
): Buffer {
  const module = blockIn(index, topLevelOf(index), BLOCK.module)
  const block = blockIn(index, module, id)
  const records = Array.from(entriesOf(index, block), (entry) => {
    if (Array.isArray(entry)) return entry
    throw new RangeError(`block ${id} contains block ${entry.id}`)
  })
  const bytes = Buffer.concat([
    index.subarray(0, block.start),
    encodeRecords(change(records), block.idWidth),
    index.subarray(block.end),
  ])
  for (const { start, end } of [module, block])
    bytes.writeUInt32LE((end - start + bytes.byteLength - index.byteLength) / 4, start - 4)
  return bytes
}

function blockIn(bytes: Buffer, outer: Block, id: number): Block {
  for (const entry of entriesOf(bytes, outer))
    if (!Array.isArray(entry) && entry.id === id) return entry
  throw new RangeError(`block ${id} is missing`)
}
