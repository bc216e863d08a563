/**
 * Trees: the canonical listing of a directory, itself a blob.
 *
 * Same content, same tree, on every machine: entries sorted by the bytes of their names, one executable
 * bit, no time, owner or other mode. The rules are checked at every decode, so no `..`, absolute or
 * duplicate name ever reaches a file system.
 */
import * as z from 'zod'
import { decodeCanonical, encodeCbor, encodeObject, encodePooled } from '../codec/cbor.ts'
import { DigestBytes, DigestHex, Size, type BlobRef, type Digest } from './digest.ts'
import { text } from './names.ts'

/** A file, directory or symlink, without a name. Used for directory entries, inputs and outputs. */
export type Entry =
  | { kind: 'file'; digest: Digest; size: number; executable: boolean }
  | { kind: 'dir'; digest: Digest; size: number }
  | { kind: 'symlink'; target: string }

export const TREE_ENTRIES_MAX = 100_000
export const TREE_DEPTH_MAX = 128
const NAME_BYTES_MAX = 255
export const SYMLINK_TARGET_BYTES_MAX = 4095

const Target = text(SYMLINK_TARGET_BYTES_MAX).min(1)

const entrySchema = <D extends z.ZodType<Digest>>(digest: D) =>
  z.discriminatedUnion('kind', [
    z.object({ kind: z.literal('file'), digest, size: Size, executable: z.boolean() }),
    z.object({ kind: z.literal('dir'), digest, size: Size }),
    z.object({ kind: z.literal('symlink'), target: Target }),
  ])
/** Schema of a tree entry as encoded in messages and hashed objects. */
export const EntryWire: z.ZodType<Entry> = entrySchema(DigestBytes)
export const EntryJson: z.ZodType<Entry> = entrySchema(DigestHex)

/** A segment of a path: one name, not empty, not `.` or `..`, without `/` or NUL, at most 255 bytes, well-formed. */
export const isPathSegment = (name: string): boolean =>
  name !== '' &&
  name !== '.' &&
  name !== '..' &&
  !name.includes('/') &&
  !name.includes('\0') &&
  name.isWellFormed() &&
  Buffer.byteLength(name) <= NAME_BYTES_MAX

export interface TreeEntry {
  readonly name: string
  readonly entry: Entry
}
/** A directory listing, sorted by the bytes of the names, without duplicates. */
export type Tree = readonly TreeEntry[]

const PackedEntry = z.tuple([z.string().refine(isPathSegment, 'not a file name'), EntryWire])
const Packed = z.object({
  v: z.literal(1),
  entries: z
    .array(PackedEntry)
    .max(TREE_ENTRIES_MAX)
    .refine(
      (entries) =>
        entries.every(
          ([name], at) => at === 0 || compareNames(entries[at - 1]?.[0] ?? '', name) < 0,
        ),
      'names are not sorted, or not unique',
    ),
})

/** Compares names by UTF-8 bytes, which is code point order rather than UTF-16 order. */
export function compareNames(a: string, b: string): number {
  const length = Math.min(a.length, b.length)
  for (let at = 0; at < length; at++) {
    const [unitOfA, unitOfB] = [a.charCodeAt(at), b.charCodeAt(at)]
    if (unitOfA !== unitOfB) return rankOf(unitOfA) - rankOf(unitOfB)
  }
  return a.length - b.length
}

/** Returns a sort key for a UTF-16 unit that puts surrogates last, as code point order requires. */
function rankOf(unit: number): number {
  return unit >= 0xd800 && unit < 0xe000 ? unit + 0x10000 : unit
}

/** Sorts, validates and encodes a tree. Throws MESH0210 or a ZodError for invalid names. */
export function encodeTree(entries: Tree): Uint8Array<ArrayBuffer> {
  const sorted = entries.toSorted((a, b) => compareNames(a.name, b.name))
  return encodeObject(Packed, {
    v: 1,
    entries: sorted.map(({ name, entry }) => [name, entry] as [string, Entry]),
  })
}

/** An entry that is encoded once for many trees. */
export interface EncodedTreeEntry {
  readonly name: string
  readonly bytes: Uint8Array
}

export const encodeTreeEntry = (name: string, entry: Entry): EncodedTreeEntry => ({
  name,
  bytes: encodePooled(PackedEntry, [name, entry]),
})

/** Gives the bytes of `encodeTree` for entries with distinct names. */
export function encodeTreeFromEntries(entries: readonly EncodedTreeEntry[]): Buffer {
  // The list comes last in a tree, and a zero takes one byte.
  const withZeros = encodeCbor({ v: 1, entries: entries.map(() => 0) })
  const head = withZeros.subarray(0, withZeros.byteLength - entries.length)
  const sorted = entries.toSorted((a, b) => compareNames(a.name, b.name))
  return Buffer.concat([head, ...sorted.map(({ bytes }) => bytes)])
}

export const entryIn = (tree: Tree, name: string): Entry | undefined =>
  tree.find((one) => one.name === name)?.entry

/** Throws MESH0210 for anything but a canonical tree. */
export function decodeTree(bytes: Uint8Array): Tree {
  return decodeCanonical(Packed, bytes, 'tree').entries.map(([name, entry]) => ({ name, entry }))
}

/** Returns an entry's blob; undefined for a symlink. */
export function blobOf(entry: Entry): BlobRef | undefined {
  return entry.kind === 'symlink' ? undefined : { digest: entry.digest, size: entry.size }
}

export function sameEntry(a: Entry, b: Entry): boolean {
  if (a.kind === 'symlink' || b.kind === 'symlink')
    return a.kind === 'symlink' && b.kind === 'symlink' && a.target === b.target
  if (a.kind !== b.kind || a.digest !== b.digest) return false
  return a.kind === 'dir' || (b.kind === 'file' && a.executable === b.executable)
}
