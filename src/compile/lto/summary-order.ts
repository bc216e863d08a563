/**
 * Puts the summaries of an index into a fixed order. lld writes and numbers them in the order of a hash table, which
 * differs between two runs of the same link. clang reads them into a map by GUID, so neither matters to it. Pure.
 */
import type { BitRecord } from '../../formats/llvm-bitstream.ts'

/** The version whose record layouts this file knows: that of LLVM 22. */
const VERSION = 12
const CODE = { function: 5, variable: 6, alias: 8, version: 10, guid: 16, flags: 20 }
/** Type tests and virtual calls, which belong to the next function and contain no value ids. */
const BEFORE_FUNCTION: ReadonlySet<unknown> = new Set([11, 12, 13, 14, 15])
/** CFI names, type ids and the block count, which follow the summaries and contain no value ids. */
const TRAILING: ReadonlySet<unknown> = new Set([17, 18, 21, 24])
/** Positions in a record, whose code is at 0. A function's references are followed by pairs of callee and hotness. */
const AT = {
  id: 1,
  module: 2,
  aliasee: 4,
  variableReferences: 5,
  referenceCount: 7,
  functionReferences: 10,
}

function isValueId(record: BitRecord, at: number): boolean {
  if (at === AT.id) return true
  if (record[0] === CODE.alias) return at === AT.aliasee
  if (record[0] === CODE.variable) return at >= AT.variableReferences
  const calls = AT.functionReferences + Number(record[AT.referenceCount])
  return at >= AT.functionReferences && (at < calls || (at - calls) % 2 === 0)
}

/** Throws RangeError for an unknown version or record. */
export function sortSummaries([version, ...records]: readonly BitRecord[]): BitRecord[] {
  if (version?.[0] !== CODE.version || version[1] !== VERSION)
    throw new RangeError('the summaries have an unknown version')
  const ids = new Map<unknown, number>()
  const renumber = (value: BitRecord[number], at: number, record: BitRecord): BitRecord[number] => {
    const result = isValueId(record, at) ? ids.get(value) : value
    if (result === undefined) throw new RangeError(`value ${value} has no GUID`)
    return result
  }
  const head = [version]
  const summaries: { readonly before: BitRecord[]; readonly record: BitRecord }[] = []
  const pending: BitRecord[] = []
  const tail: BitRecord[] = []
  for (const record of records) {
    const [code, id] = record
    if (code === CODE.flags) head.push(record)
    // The GUIDs are already sorted.
    else if (code === CODE.guid) head.push(record.with(AT.id, ids.set(id, ids.size + 1).size))
    else if (code === CODE.function || code === CODE.variable || code === CODE.alias)
      summaries.push({ before: pending.splice(0), record: record.map(renumber) })
    else if (BEFORE_FUNCTION.has(code)) pending.push(record)
    else if (TRAILING.has(code)) tail.push(record)
    else throw new RangeError(`a summary has the unknown code ${code}`)
  }
  const sorted = summaries.toSorted((a, b) => compare(a.record, b.record))
  return [
    ...head,
    ...sorted.flatMap(({ before, record }) => [...before, record]),
    ...pending,
    ...tail,
  ]
}

/** An alias must come after its aliasee. */
const compare = (a: BitRecord, b: BitRecord): number =>
  Number(a[0] === CODE.alias) - Number(b[0] === CODE.alias) ||
  Number(a[AT.module]) - Number(b[AT.module]) ||
  Number(a[AT.id]) - Number(b[AT.id])
