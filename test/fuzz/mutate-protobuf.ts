/** Changes one field of a protobuf message at any depth, and keeps the lengths around it right. */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'
import type { Dice } from '../sim/dice.ts'
import { mutated } from './mutate.ts'
import { BYTES, TEXT } from './target.ts'

type Field = readonly [no: number, value: bigint | Uint8Array]

const NUMBERS = [0n, 1n, 2n, -1n, 2n ** 31n, -(2n ** 31n), 2n ** 53n - 1n, 2n ** 62n]

/** Parses the fields of a message. Returns an empty list for invalid bytes. */
function fieldsOf(bytes: Uint8Array): Field[] {
  const reader = new BinaryReader(bytes)
  const fields: Field[] = []
  try {
    while (reader.pos < reader.len) {
      const [no, type] = reader.tag()
      if (type !== WireType.Varint && type !== WireType.LengthDelimited) return []
      fields.push([no, type === WireType.Varint ? BigInt(reader.int64()) : reader.bytes()])
    }
    return fields
  } catch {
    return []
  }
}

export function mutateProtobuf(dice: Dice, bytes: Uint8Array): Uint8Array {
  const fields = fieldsOf(bytes)
  if (fields.length === 0) return mutated(dice, [bytes], TEXT)
  if (dice.chance(0.05)) return mutated(dice, [bytes], BYTES)
  const field = dice.pick(fields)
  const [no, value] = field
  const at = fields.indexOf(field)
  if (dice.chance(0.08)) fields.splice(at, 1)
  else if (dice.chance(0.1)) fields.push(field)
  else if (dice.chance(0.12)) fields.push([dice.between(1, 12), dice.pick([value, ...NUMBERS])])
  else
    fields[at] = [no, typeof value === 'bigint' ? dice.pick(NUMBERS) : mutateProtobuf(dice, value)]
  const writer = new BinaryWriter()
  for (const [number, content] of fields)
    if (typeof content === 'bigint') writer.tag(number, WireType.Varint).int64(content)
    else writer.tag(number, WireType.LengthDelimited).bytes(content)
  return writer.finish()
}
