/**
 * Canonical dag-cbor: the bytes of everything that is hashed, and the body of every message.
 *
 * dag-cbor has one encoding per value (sorted keys, shortest integers), so re-encoding what was decoded
 * proves that the bytes were canonical.
 */
import * as dagCbor from '@ipld/dag-cbor'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { CborWriter } from './cbor-writer.ts'
import { CborReader } from './cbor-reader.ts'
import { KEYS_MAX, parseUntilFirstError } from './parse-first.ts'
import { compiledCodecFor } from './schema-coder.ts'

/** The largest hashed object (tree, action, result) that is decoded. */
export const OBJECT_BYTES_MAX = 4 * 1024 * 1024
/**
 * Maximum number of lists, maps and byte strings in one value. Each expands up to 250 times in memory, so one frame
 * could otherwise fill the heap. The largest real messages have half as many.
 */
const PARTS_MAX = 1024 * 1024
/** Major types of CBOR. */
const [BYTES, TEXT, LIST, MAP, TAG] = [2, 3, 4, 5, 6]

const writer = new CborWriter()
const reader = new CborReader()

export function encodeCbor(value: unknown): Uint8Array<ArrayBuffer> {
  return writer.encode(value) ?? new Uint8Array(dagCbor.encode(value))
}

/** Throws MESH0210 for anything but one dag-cbor value without trailing bytes. */
export function decodeCbor(bytes: Uint8Array, what: string): unknown {
  if (bytes.byteLength > 2 * KEYS_MAX) checkItems(bytes, what)
  try {
    return dagCbor.decode(bytes)
  } catch (error) {
    throw new MeshError('MESH0210', `${what} is not dag-cbor: ${truncateText(messageOf(error))}`)
  }
}

/** Throws MESH0210 for input that would be too costly to decode. Scans only the heads (RFC 8949, 3), and stops at a malformed one. */
function checkItems(bytes: Uint8Array, what: string): void {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  let itemCount = 0
  for (let at = 0; at < buffer.byteLength;) {
    const [major, minor] = [(buffer[at] ?? 0) >> 5, (buffer[at] ?? 0) & 31]
    at += 1
    // No valid length needs eight bytes, so treat such a count as infinite.
    const width = minor < 24 ? 0 : 1 << (minor - 24)
    if (minor > 27 || at + width > buffer.byteLength) return
    const count = width === 0 ? minor : width > 4 ? Infinity : buffer.readUIntBE(at, width)
    at += width
    if (major === BYTES || major === TEXT) at += count
    if (major === MAP && count > KEYS_MAX)
      throw new MeshError(
        'MESH0210',
        `${what} has a map of ${count} keys, the limit is ${KEYS_MAX}`,
      )
    if (major === BYTES || (major >= LIST && major <= TAG)) itemCount += 1
    if (itemCount > PARTS_MAX)
      throw new MeshError('MESH0210', `${what} has more than ${PARTS_MAX} parts`)
  }
}

export function encodeObject<T>(schema: z.ZodType<T>, value: T): Uint8Array<ArrayBuffer> {
  const coder = compiledCodecFor(schema)
  return writer.made(() => coder.write(writer, value)) ?? encodeCbor(z.encode(schema, value))
}

/**
 * Like `encodeObject`, for short-lived bytes. Small results use Node's buffer pool, because a separate allocation costs
 * as much as the encoding.
 */
export function encodePooled<T>(schema: z.ZodType<T>, value: T): Uint8Array<ArrayBuffer> {
  const coder = compiledCodecFor(schema)
  return writer.made(() => coder.write(writer, value), pooledCopy) ?? encodeObject(schema, value)
}

function pooledCopy(bytes: Uint8Array): Uint8Array<ArrayBuffer> {
  const { buffer, byteOffset, byteLength } = Buffer.allocUnsafe(bytes.byteLength)
  const copy = new Uint8Array(buffer, byteOffset, byteLength)
  copy.set(bytes)
  return copy
}

/** Encodes several values into one shared allocation. Use it only if the results are freed together. */
export function encodeIntoSharedBuffer<T>(
  schema: z.ZodType<T>,
  values: readonly T[],
): Uint8Array[] {
  const coder = compiledCodecFor(schema)
  return (
    writer.madeEach(values, (value) => coder.write(writer, value)) ??
    values.map((value) => encodeObject(schema, value))
  )
}

/** Decodes one message or object through its schema. Unknown keys are dropped. Throws MESH0210. */
export function decodeObject<T>(schema: z.ZodType<T>, bytes: Uint8Array, what: string): T {
  return readFast(schema, bytes, what) ?? parseWith(schema, decodeCbor(bytes, what), what)
}

/** Decodes on the fast path. Returns undefined for invalid or non-canonical input, or unknown fields. */
function readFast<T>(schema: z.ZodType<T>, bytes: Uint8Array, what: string): T | undefined {
  if (bytes.byteLength > 2 * KEYS_MAX) checkItems(bytes, what)
  const value = reader.decode(bytes, compiledCodecFor(schema).read)
  return isRead(schema, value) ? value : undefined
}

/** Narrows a value that the schema's coder has read to the schema's type. */
const isRead = <T>(_: z.ZodType<T>, value: unknown): value is T => value !== undefined

/** Like `decodeObject` for hashed objects: also refuses every encoding but the canonical one. */
export function decodeCanonical<T>(schema: z.ZodType<T>, bytes: Uint8Array, what: string): T {
  if (bytes.byteLength > OBJECT_BYTES_MAX)
    throw new MeshError(
      'MESH0210',
      `${what} has ${bytes.byteLength} bytes, the limit is ${OBJECT_BYTES_MAX}`,
    )
  const { value, isWhole } = decodeNotingLoss(schema, bytes, what)
  if (!isWhole) throw new MeshError('MESH0210', `${what} is not in its canonical encoding`)
  return value
}

/** Like `decodeObject`. `isWhole` is false if the value does not encode to the same bytes, as when a key was dropped. */
export function decodeNotingLoss<T>(
  schema: z.ZodType<T>,
  bytes: Uint8Array,
  what: string,
): { readonly value: T; readonly isWhole: boolean } {
  const read = readFast(schema, bytes, what)
  if (read !== undefined && reader.isExact) return { value: read, isWhole: true }
  const value = read ?? parseWith(schema, decodeCbor(bytes, what), what)
  return { value, isWhole: Buffer.compare(encodeObject(schema, value), bytes) === 0 }
}

/** Parses a decoded value; the first problem is named with its path. Throws MESH0210. */
export function parseWith<T>(schema: z.ZodType<T>, value: unknown, what: string): T {
  const result = parseUntilFirstError(schema, value)
  if (result.success) return result.data
  const issue = result.error.issues[0]
  const path =
    issue === undefined || issue.path.length === 0 ? '' : ` at ${issue.path.map(String).join('.')}`
  const reason = `${path}: ${issue?.message ?? 'malformed'}`
  throw new MeshError('MESH0210', `${what}${truncateText(reason)}`)
}
