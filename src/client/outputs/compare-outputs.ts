/**
 * Compares the outputs of two builds entry by entry: which paths differ, how, and for small files at which byte.
 * Identical subtrees are skipped.
 */
import { compareNames, sameEntry, type Entry, type Tree } from '../../wire/core/tree.ts'

/** Maximum number of differing paths to list; the rest are only counted. */
export const DIFFERENCES_SHOWN_MAX = 20
/** The comparison stops after this many differing paths. */
const DIFFERENCES_MAX = 100_000
/** Files up to this size are compared byte by byte. */
const BYTES_COMPARED_MAX = 4 * 1024 * 1024
/** Number of bytes shown from each file, starting at the first difference. */
const BYTES_SHOWN = 16

export type ComparedOutputs = Readonly<Record<string, Entry>>

export interface Difference {
  readonly output: string
  /** Path relative to the output; empty for the output itself. */
  readonly path: string
  /** The type of difference. `kind` is the file type, and `mode` is the executable bit. */
  readonly what: 'only-first' | 'only-second' | 'kind' | 'bytes' | 'mode' | 'target'
  readonly first: Entry | undefined
  readonly second: Entry | undefined
  /** Offset of the first difference between two small files, and each file's bytes at that offset in hex. */
  readonly bytes?: {
    readonly offset: number
    readonly first: string
    readonly second: string
  }
}

export interface Comparison {
  /** The first DIFFERENCES_SHOWN_MAX differences, sorted by output and path. */
  readonly differences: readonly Difference[]
  readonly count: number
}

export interface OutputContentReader {
  tree(entry: Extract<Entry, { kind: 'dir' }>): Promise<Tree>
  /** Reads a whole file of at most BYTES_COMPARED_MAX bytes. */
  bytes(entry: Extract<Entry, { kind: 'file' }>): Promise<Uint8Array>
}

interface Pair {
  readonly path: string
  readonly first: Entry | undefined
  readonly second: Entry | undefined
}

export async function compareOutputs(
  reader: OutputContentReader,
  first: ComparedOutputs,
  second: ComparedOutputs,
): Promise<Comparison> {
  const differences: Difference[] = []
  let count = 0
  const names = [...new Set([...Object.keys(first), ...Object.keys(second)])]
  for (const output of names.toSorted(compareNames)) {
    // Children are pushed on this stack in reverse, so that paths are visited in sorted order.
    const open: Pair[] = [{ path: '', first: first[output], second: second[output] }]
    for (let pair = open.pop(); pair !== undefined; pair = open.pop()) {
      const what = differenceOf(pair)
      if (what === undefined) continue
      if (what === 'inside') {
        open.push(...(await below(reader, pair)).toReversed())
        continue
      }
      count += 1
      if (count >= DIFFERENCES_MAX) return { differences, count }
      if (differences.length >= DIFFERENCES_SHOWN_MAX) continue
      const bytes = what === 'bytes' ? await firstBytes(reader, pair) : undefined
      differences.push({ output, what, ...pair, ...(bytes === undefined ? {} : { bytes }) })
    }
  }
  return { differences, count }
}

/** Classifies a difference. Returns undefined for equal entries and `inside` for two different directories. */
function differenceOf({ first, second }: Pair): Difference['what'] | 'inside' | undefined {
  if (first === undefined) return second === undefined ? undefined : 'only-second'
  if (second === undefined) return 'only-first'
  if (sameEntry(first, second)) return undefined
  switch (first.kind) {
    case 'dir':
      return second.kind === 'dir' ? 'inside' : 'kind'
    case 'symlink':
      return second.kind === 'symlink' ? 'target' : 'kind'
    case 'file':
      if (second.kind !== 'file') return 'kind'
      return first.digest === second.digest ? 'mode' : 'bytes'
  }
}

/** Pairs the children of two directories by name. */
async function below(reader: OutputContentReader, { path, first, second }: Pair): Promise<Pair[]> {
  if (first?.kind !== 'dir' || second?.kind !== 'dir') return []
  const [a, b] = await Promise.all([reader.tree(first), reader.tree(second)])
  const of = (tree: Tree): Map<string, Entry> =>
    new Map(tree.map(({ name, entry }) => [name, entry]))
  const [inFirst, inSecond] = [of(a), of(b)]
  const names = [...new Set([...inFirst.keys(), ...inSecond.keys()])].toSorted(compareNames)
  return names.map((name) => ({
    path: path === '' ? name : `${path}/${name}`,
    first: inFirst.get(name),
    second: inSecond.get(name),
  }))
}

async function firstBytes(
  reader: OutputContentReader,
  { first, second }: Pair,
): Promise<Difference['bytes'] | undefined> {
  if (first?.kind !== 'file' || second?.kind !== 'file') return undefined
  if (Math.max(first.size, second.size) > BYTES_COMPARED_MAX) return undefined
  const [a, b] = await Promise.all([reader.bytes(first), reader.bytes(second)])
  const length = Math.min(a.byteLength, b.byteLength)
  let offset = 0
  while (offset < length && a[offset] === b[offset]) offset += 1
  const shown = (bytes: Uint8Array): string =>
    Buffer.from(bytes.subarray(offset, offset + BYTES_SHOWN)).toString('hex')
  return { offset, first: shown(a), second: shown(b) }
}
