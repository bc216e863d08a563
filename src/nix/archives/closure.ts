/**
 * Encodes a closure (a store object and everything that it references) as one directory.
 *
 * The directory holds each object under its name, plus a `registration` file in the format of `nix-store --load-db`. A
 * closure is thus transferred, stored and compared like any other output, and closures share blobs.
 */
import { MeshError } from '../../base/errors.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { isDigest, refOfBytes, type BlobRef } from '../../wire/core/digest.ts'
import {
  decodeTree,
  encodeTree,
  entryIn,
  sameEntry,
  type Entry,
  type Tree,
  type TreeEntry,
} from '../../wire/core/tree.ts'
import type { NarHashAndSize } from './nar.ts'
import { isBaseName, nixBaseNameOf, parseNixPath } from '../encoding/store-path.ts'

const REGISTRATION = 'registration'
/** Maximum size of a derivation or of a closure's registration file; enough for about 100,000 objects. */
export const METADATA_FILE_BYTES_MAX = 64 * 1024 * 1024

export interface NixObject {
  readonly path: string
  readonly entry: Entry
  readonly nar: NarHashAndSize
  /** Store paths that the object references, possibly including its own; sorted. */
  readonly references: readonly string[]
}

/** Store objects by path. */
export type Closure = ReadonlyMap<string, NixObject>

/** Returns `roots` and their transitive references. Throws MESH0206 for a path that is not in `known`. */
export function closureOf(known: Closure, roots: Iterable<string>): Closure {
  const closure = new Map<string, NixObject>()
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
  /** The registration file and directory listing, which the caller must store. */
  readonly blobs: readonly (readonly [BlobRef, Uint8Array])[]
}

export function encodeClosure(closure: Closure): EncodedClosure {
  const objects = [...closure.values()].toSorted((a, b) => (a.path < b.path ? -1 : 1))
  const registration = Buffer.from(objects.map(registered).join(''))
  const file = refOfBytes(registration)
  const entries: TreeEntry[] = objects.map(({ path, entry }) => ({
    name: nixBaseNameOf(path),
    entry,
  }))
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

/** Formats a registration entry, one field per line: path, hash, size, empty deriver, reference count, references. */
function registered({ path, nar, references }: NixObject): string {
  const lines = [path, nar.sha256, `${nar.sizeBytes}`, '', `${references.length}`, ...references]
  return `${lines.join('\n')}\n`
}

export const isClosureListing = (tree: Tree): boolean =>
  tree.length > 1 &&
  entryIn(tree, REGISTRATION)?.kind === 'file' &&
  tree.every(({ name }) => name === REGISTRATION || isBaseName(name))

/** Finds the `registration` file in a closure's listing. Throws MESH0210 if it is missing. */
export function findRegistrationFile(listing: Uint8Array): BlobRef {
  const found = entryIn(decodeTree(listing), REGISTRATION)
  if (found?.kind === 'file') return found
  throw new MeshError('MESH0210', `the input is no closure: it lacks the file "${REGISTRATION}"`)
}

/** Loads a closure, reading its blobs with `whole`. Throws MESH0210 if it is malformed. */
export async function readClosure(
  ref: BlobRef,
  whole: (ref: BlobRef, bytesMax: number) => Promise<Uint8Array>,
): Promise<Closure> {
  const listing = await whole(ref, OBJECT_BYTES_MAX)
  return decodeClosure(listing, await whole(findRegistrationFile(listing), METADATA_FILE_BYTES_MAX))
}

/** The inverse of `encodeClosure`. Throws MESH0210 for malformed input. */
export function decodeClosure(listing: Uint8Array, registration: Uint8Array): Closure {
  const entries = new Map(decodeTree(listing).map(({ name, entry }) => [name, entry]))
  const closure = new Map<string, NixObject>()
  const lines = Buffer.from(registration).toString('utf8').split('\n')
  for (let at = 0; at < lines.length - 1;) {
    const [path = '', digest = '', size = '', , count = ''] = lines.slice(at, at + 5)
    const references = lines.slice(at + 5, at + 5 + Number(count))
    at += 5 + references.length
    const entry = entries.get(nixBaseNameOf(path))
    const isWhole = /^\d+$/.test(count) && references.length === Number(count)
    if (entry === undefined || !isWhole || !isDigest(digest) || !/^\d+$/.test(size))
      throw new MeshError('MESH0210', `the closure does not tell all of ${JSON.stringify(path)}`)
    if ([path, ...references].some((each) => parseNixPath(each) === undefined))
      throw new MeshError('MESH0210', `the closure has a path that is in no store: ${path}`)
    // Their order reaches builds, and is no part of a signature or of a source's path.
    if (references.some((each, index) => each <= (references[index - 1] ?? '')))
      throw new MeshError('MESH0210', `the closure has the references of ${path} out of order`)
    closure.set(path, { path, entry, nar: { sha256: digest, sizeBytes: Number(size) }, references })
  }
  return closure
}

/** Returns the union of the closures. Throws MESH0405 if two have different objects at the same path. */
export function mergeClosures(closures: Iterable<Closure>): Closure {
  const merged = new Map<string, NixObject>()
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
