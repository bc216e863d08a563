/** A small Protocol Buffers codec, driven by tables of field numbers. Unknown fields are skipped, so that newer clients work. */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import { MeshError, messageOf } from '../../base/errors.ts'

/** A raw field value: length-delimited bytes or a varint. */
type Value = Uint8Array | number

/** The codec of one message field, which decodes to `Read` and encodes from `Write`. */
export interface Field<Read, Write = Read> {
  readonly no: number
  /** Decodes the field from all its occurrences in the message. */
  read(values: readonly Value[]): Read
  write(writer: BinaryWriter, value: Write): void
}

const bytesOf = (value: Value | undefined): Uint8Array =>
  value instanceof Uint8Array ? value : new Uint8Array()
const numberOf = (value: Value | undefined): number => (typeof value === 'number' ? value : 0)
const textOf = (value: Value | undefined): string =>
  (Buffer.isBuffer(value) ? value : Buffer.from(bytesOf(value))).toString()

function writeBytes(writer: BinaryWriter, no: number, value: Uint8Array): void {
  writer.tag(no, WireType.LengthDelimited).bytes(value)
}

export const text = (no: number): Field<string> => ({
  no,
  read: (values) => textOf(values.at(-1)),
  write(writer, value) {
    if (value !== '') writeBytes(writer, no, Buffer.from(value))
  },
})

export const bytes = (no: number): Field<Uint8Array> => ({
  no,
  read: (values) => bytesOf(values.at(-1)),
  write(writer, value) {
    if (value.byteLength > 0) writeBytes(writer, no, value)
  },
})

/** An integer field of any width, or an enum field. */
export const int = (no: number): Field<number> => ({
  no,
  read: (values) => numberOf(values.at(-1)),
  write(writer, value) {
    if (value !== 0) writer.tag(no, WireType.Varint).int64(value)
  },
})

export const bool = (no: number): Field<boolean> => ({
  no,
  read: (values) => numberOf(values.at(-1)) !== 0,
  write(writer, value) {
    if (value) writer.tag(no, WireType.Varint).bool(true)
  },
})

/** A nested message field, written from encoded bytes. Reads as undefined if absent, which differs from empty. */
export const submessage = (no: number): Field<Message | undefined, Uint8Array | undefined> => ({
  no,
  read(values) {
    const value = values.at(-1)
    return value === undefined ? undefined : new Message(bytesOf(value))
  },
  write(writer, value) {
    if (value !== undefined) writeBytes(writer, no, value)
  },
})

export const texts = (no: number): Field<string[], readonly string[]> => ({
  no,
  read: (values) => values.map(textOf),
  write(writer, all) {
    for (const value of all) writeBytes(writer, no, Buffer.from(value))
  },
})

export const submessages = (no: number): Field<Message[], readonly Uint8Array[]> => ({
  no,
  read: (values) => values.map((value) => new Message(bytesOf(value))),
  write(writer, all) {
    for (const value of all) writeBytes(writer, no, value)
  },
})

/** A repeated integer or enum. mesh only writes such fields, unpacked, which every parser has to accept. */
export const ints = (no: number): Field<undefined, readonly number[]> => ({
  no,
  read: () => undefined,
  write(writer, all) {
    for (const value of all) writer.tag(no, WireType.Varint).int64(value)
  },
})

/** Reads and writes a `bytes` field as UTF-8 text. */
export const asText = ({ no }: Field<Uint8Array>): Field<string> => text(no)

/** Decodes the messages of a long repeated field one by one, so that they need not all be in memory. */
export const lazyRepeatedField = (
  field: Field<Message[], readonly Uint8Array[]>,
): Field<IteratorObject<Message>, readonly Uint8Array[]> => ({
  ...field,
  read: (values) => values.values().map((value) => new Message(bytesOf(value))),
})

export class Message {
  readonly encoded: Uint8Array
  readonly #values = new Map<number, Value[]>()

  /** Parses an encoded protobuf message. Throws MESH0210 if it is malformed. */
  constructor(encoded: Uint8Array) {
    this.encoded = encoded
    const reader = new BinaryReader(encoded)
    try {
      while (reader.pos < reader.len) {
        const [no, type] = reader.tag()
        const value = valueOf(reader, type, no)
        if (value === undefined) continue
        const values = this.#values.get(no)
        if (values === undefined) this.#values.set(no, [value])
        else values.push(value)
      }
    } catch (error) {
      throw new MeshError('MESH0210', `a message of a client is damaged: ${messageOf(error)}`)
    }
  }

  get<Read>(field: Field<Read, never>): Read {
    return field.read(this.#values.get(field.no) ?? [])
  }
}

function valueOf(reader: BinaryReader, type: WireType, no: number): Value | undefined {
  if (type === WireType.LengthDelimited) return reader.bytes()
  if (type !== WireType.Varint) {
    reader.skip(type, no)
    return undefined
  }
  const value = Number(reader.int64())
  if (!Number.isSafeInteger(value)) throw new RangeError(`field ${no} is ${value}`)
  return value
}

export type FieldWriter = (writer: BinaryWriter) => void

export const set =
  <Write>(field: Field<unknown, Write>, value: Write): FieldWriter =>
  (writer) =>
    field.write(writer, value)

/** Encodes a message with one `bytes` field as a header and the value, without copying the value. */
export const encodeWithoutCopy = (
  { no }: Field<Uint8Array>,
  value: Uint8Array,
): readonly Uint8Array[] => [
  new BinaryWriter().tag(no, WireType.LengthDelimited).uint32(value.byteLength).finish(),
  value,
]

export function encode(...pairs: readonly FieldWriter[]): Uint8Array<ArrayBuffer> {
  const writer = new BinaryWriter()
  for (const pair of pairs) pair(writer)
  return writer.finish()
}

/** Encodes many small messages into one buffer, since a writer for each would cost more than its message. */
export function encodeEach(messages: readonly (readonly FieldWriter[])[]): Uint8Array[] {
  const writer = new BinaryWriter()
  for (const pairs of messages) {
    writer.fork()
    for (const pair of pairs) pair(writer)
    writer.join()
  }
  const reader = new BinaryReader(writer.finish())
  return messages.map(() => reader.bytes())
}
