/**
 * A closure: an object of a store with all that it refers to, as one directory.
 *
 * The directory has each object under its name, and the file `registration`, which tells what Nix knows of each:
 * `nix-store --load-db` reads it. So a closure travels, is kept and is compared like any other output, and equal
 * objects are the same blobs in all closures.
 */
import { MeshError } from '../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../wire/codec/cbor.ts'
import { isDigest, refOfBytes, type BlobRef } from '../wire/core/digest.ts'
import {
  decodeTree,
  encodeTree,
  entryIn,
  sameEntry,
  type Entry,
  type TreeEntry,
} from '../wire/core/tree.ts'
import type { NarSum } from './nar.ts'
import { baseOf, parseStorePath } from './store-path.ts'

const REGISTRATION = 'registration'
/** The largest derivation, and the largest registration of a closure: some 100,000 objects. */
export const TEXT_BYTES_MAX = 64 * 1024 * 1024

export interface StoreObject {
  readonly path: string
  readonly entry: Entry
  readonly nar: NarSum
  /** Paths, itself among them where it names itself. Sorted. */
  readonly references: readonly string[]
}

/** Objects by their paths. */
export type Closure = ReadonlyMap<string, StoreObject>

/** The objects of `roots` with all that they refer to. Throws MESH0206 for a reference that is not in `known`. */
export function closureOf(known: Closure, roots: Iterable<string>): Closure {
  const closure = new Map<string, StoreObject>()
  const pending = [...roots]
  for (let path = pending.pop(); path !== undefined; path = pending.pop()) {
    if (closure.has(path)) continue
    const object = known.get(path)
    if (object === undefined) throw new MeshError('MESH0206', `${path} is not known`)
    closure.set(path, object)
    pending.push(...object.references)
  }
  return closure
}

export interface EncodedClosure {
  readonly entry: Extract<Entry, { kind: 'dir' }>
  /** What has to be stored besides the objects themselves. */
  readonly blobs: readonly (readonly [BlobRef, Uint8Array])[]
}

export function encodeClosure(closure: Closure): EncodedClosure {
  const objects = [...closure.values()].toSorted((a, b) => (a.path < b.path ? -1 : 1))
  const registration = Buffer.from(objects.map(registered).join(''))
  const file = refOfBytes(registration)
  const entries: TreeEntry[] = objects.map(({ path, entry }) => ({ name: baseOf(path), entry }))
  entries.push({ name: REGISTRATION, entry: { kind: 'file', ...file, executable: false } })
  const listing = encodeTree(entries)
  const ref = refOfBytes(listing)
  return {
    entry: { kind: 'dir', ...ref },
    blobs: [
      [file, registration],
      [ref, listing],
    ],
  }
}

/** Path, hash, size, nobody as its maker, number of references, references: a line each. */
function registered({ path, nar, references }: StoreObject): string {
  const lines = [path, nar.sha256, `${nar.sizeBytes}`, '', `${references.length}`, ...references]
  return `${lines.join('\n')}\n`
}

/** The file `registration` in the listing of a closure. Throws MESH0210 where there is none. */
export function registrationIn(listing: Uint8Array): BlobRef {
  const found = entryIn(decodeTree(listing), REGISTRATION)
  if (found?.kind === 'file') return found
  throw new MeshError('MESH0210', `the input is no closure: it lacks the file "${REGISTRATION}"`)
}

/** `whole` gives a blob of so many bytes at most. Throws MESH0210 for what `encodeClosure` does not write. */
export async function readClosure(
  ref: BlobRef,
  whole: (ref: BlobRef, bytesMax: number) => Promise<Uint8Array>,
): Promise<Closure> {
  const listing = await whole(ref, OBJECT_BYTES_MAX)
  return decodeClosure(listing, await whole(registrationIn(listing), TEXT_BYTES_MAX))
}

/** Throws MESH0210 for what `encodeClosure` does not write. */
export function decodeClosure(listing: Uint8Array, registration: Uint8Array): Closure {
  const entries = new Map(decodeTree(listing).map(({ name, entry }) => [name, entry]))
  const closure = new Map<string, StoreObject>()
  const lines = Buffer.from(registration).toString('utf8').split('\n')
  for (let at = 0; at < lines.length - 1;) {
    const [path = '', digest = '', size = '', , count = ''] = lines.slice(at, at + 5)
    const references = lines.slice(at + 5, at + 5 + Number(count))
    at += 5 + references.length
    const entry = entries.get(baseOf(path))
    const isWhole = /^\d+$/.test(count) && references.length === Number(count)
    if (entry === undefined || !isWhole || !isDigest(digest) || !/^\d+$/.test(size))
      throw new MeshError('MESH0210', `the closure does not tell all of ${JSON.stringify(path)}`)
    if ([path, ...references].some((each) => parseStorePath(each) === undefined))
      throw new MeshError('MESH0210', `the closure has a path that is in no store: ${path}`)
    closure.set(path, { path, entry, nar: { sha256: digest, sizeBytes: Number(size) }, references })
  }
  return closure
}

/** All objects of several closures. Throws MESH0405 where two have different objects at one path. */
export function mergeClosures(closures: Iterable<Closure>): Closure {
  const merged = new Map<string, StoreObject>()
  for (const closure of closures)
    for (const [path, object] of closure) {
      const other = merged.get(path)
      if (other !== undefined && !sameEntry(other.entry, object.entry))
        throw new MeshError(
          'MESH0405',
          `two inputs have different objects at ${path}: ${other.nar.sha256} and ${object.nar.sha256}`,
        )
      merged.set(path, object)
    }
  return merged
}
