/** Computes the size of the closure of each store object in a graph. */
import { MeshError } from '../../base/errors.ts'
import type { NixObject } from './closure.ts'

type Sized = Pick<NixObject, 'path' | 'references' | 'nar'>

/** The number of bits in an element of an `Int32Array`. */
const BLOCK = 32

/**
 * Returns the sum of the archive sizes in each closure, by path. `objects` must contain their references. Throws MESH0203
 * for a cycle, which no Nix store can have.
 *
 * Closures overlap, so their sizes cannot be added up. Each pass over the references instead finds out which of 32
 * objects each object reaches. The memory is linear, and the time is objects × references / 64 machine words.
 */
export function closureSizesOf(objects: readonly Sized[]): Map<string, number> {
  const sorted = referencesFirst(objects)
  const positions = new Map(sorted.map(({ path }, at) => [path, at]))
  const references = sorted.map((object) =>
    Int32Array.from(object.references, (path) => positions.get(path) ?? -1),
  )
  const sizes = new Float64Array(sorted.length)
  const reached = new Int32Array(sorted.length)
  for (let first = 0; first < sorted.length; first += BLOCK) {
    const sumOf = subsetSums(sorted.slice(first, first + BLOCK).map(({ nar }) => nar.sizeBytes))
    reached.fill(0)
    for (let at = first; at < sorted.length; at++) {
      let bits = at < first + BLOCK ? 1 << (at - first) : 0
      for (const reference of references[at] ?? []) bits |= reached[reference] ?? 0
      reached[at] = bits
      sizes[at] = (sizes[at] ?? 0) + sumOf(bits)
    }
  }
  return new Map(sorted.map(({ path }, at) => [path, sizes[at] ?? 0]))
}

/** Returns a function that adds those of up to 32 values whose bits are set, with one lookup for each byte. */
function subsetSums(values: readonly number[]): (bits: number) => number {
  const table = new Float64Array(4 * 256)
  for (const [at, value] of values.entries()) {
    const [start, bit] = [(at >> 3) * 256, 1 << (at & 7)]
    for (let lower = 0; lower < bit; lower++)
      table[start + bit + lower] = (table[start + lower] ?? 0) + value
  }
  return (bits) => {
    let sum = 0
    for (let byte = 0; byte < 4; byte++)
      sum += table[byte * 256 + ((bits >>> (byte * 8)) & 255)] ?? 0
    return sum
  }
}

function referencesFirst(objects: readonly Sized[]): Sized[] {
  const referrers = new Map(objects.map(({ path }): [string, Sized[]] => [path, []]))
  const unsortedCounts = new Map<Sized, number>()
  for (const object of objects) {
    const others = object.references.filter((path) => path !== object.path)
    unsortedCounts.set(object, others.length)
    for (const path of others) referrers.get(path)?.push(object)
  }
  const sorted = objects.filter((object) => unsortedCounts.get(object) === 0)
  // The loop also visits what it appends.
  for (const { path } of sorted)
    for (const referrer of referrers.get(path) ?? []) {
      const count = (unsortedCounts.get(referrer) ?? 0) - 1
      unsortedCounts.set(referrer, count)
      if (count === 0) sorted.push(referrer)
    }
  const stuck = objects.find((object) => unsortedCounts.get(object) !== 0)
  if (stuck === undefined) return sorted
  throw new MeshError('MESH0203', `the references of ${stuck.path} lead to a cycle`)
}
