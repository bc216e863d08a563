/**
 * Mutates valid samples: flips bits and bytes, truncates, appends, repeats, splices, and tampers with numbers.
 * Structured formats are also mutated structurally.
 *
 * All choices come from `Dice`, so a seed reproduces the same bytes.
 */
import type { Dice } from '../sim/dice.ts'
import { mutateCbor } from './mutate-cbor.ts'
import { mutateText } from './mutate-text.ts'

/** The format of samples. `cbor` is one value between `headBytes` and `tailBytes`; `text` is TOML, JSON or HTTP. */
export type Form =
  | { readonly kind: 'bytes' }
  | { readonly kind: 'text' }
  | { readonly kind: 'cbor'; readonly headBytes?: number; readonly tailBytes?: number }

/** Boundary values around powers of two. */
const ODD_NUMBERS = [0, 5, 7, 8, 15, 16, 31, 32, 53, 63, 64].flatMap((bits) => [
  2n ** BigInt(bits) - 1n,
  BigInt.asUintN(64, 2n ** BigInt(bits)),
])
/** Length of an occasional long insertion or repetition. */
const LONG_BYTES = 32 * 1024

/** Returns a mutated sample, or occasionally an unchanged one. */
export function mutated(dice: Dice, samples: readonly Uint8Array[], form: Form): Uint8Array {
  const sample = dice.pick(samples)
  if (dice.chance(0.01)) return sample
  if (form.kind === 'bytes' || dice.chance(0.15)) return mutateBytes(dice, sample, samples)
  const changed =
    form.kind === 'text'
      ? mutateText(dice, sample, samples)
      : changedWithin(dice, sample, samples, form)
  return changed === undefined || dice.chance(0.05)
    ? mutateBytes(dice, changed ?? sample, samples)
    : changed
}

function changedWithin(
  dice: Dice,
  sample: Uint8Array,
  samples: readonly Uint8Array[],
  { headBytes = 0, tailBytes = 0 }: Extract<Form, { kind: 'cbor' }>,
): Uint8Array | undefined {
  const bodyOf = (bytes: Uint8Array): Uint8Array =>
    bytes.subarray(headBytes, bytes.byteLength - tailBytes)
  const changed = mutateCbor(dice, sample, samples, bodyOf)
  if (changed === undefined || headBytes + tailBytes === 0) return changed
  const head = sample.subarray(0, headBytes)
  return Buffer.concat([head, changed, sample.subarray(sample.byteLength - tailBytes)])
}

/** Applies one or more byte-level mutations. */
export function mutateBytes(
  dice: Dice,
  sample: Uint8Array,
  samples: readonly Uint8Array[],
): Uint8Array {
  let bytes: Buffer = Buffer.from(sample)
  do bytes = changedOnce(dice, bytes, samples)
  while (dice.chance(0.4))
  return bytes
}

function changedOnce(dice: Dice, bytes: Buffer, samples: readonly Uint8Array[]): Buffer {
  const at = dice.between(0, Math.max(0, bytes.byteLength - 1))
  const end = Math.min(bytes.byteLength, at + lengthOf(dice))
  switch (dice.between(0, 9)) {
    case 0:
      if (bytes.byteLength > 0) bytes[at] = (bytes[at] ?? 0) ^ (1 << dice.between(0, 7))
      return bytes
    case 1:
    case 2:
      if (bytes.byteLength > 0) bytes[at] = dice.between(0, 255)
      return bytes
    case 3:
      return bytes.subarray(0, at)
    case 4:
      return Buffer.concat([bytes, randomBytes(dice, lengthOf(dice))])
    case 5:
      return Buffer.concat([bytes.subarray(0, at), bytes.subarray(end)])
    case 6: {
      const times = dice.chance(0.05) ? Math.ceil(LONG_BYTES / (end - at + 1)) : dice.between(2, 5)
      const repeated = Array.from({ length: times }, () => bytes.subarray(at, end))
      return Buffer.concat([bytes.subarray(0, at), ...repeated, bytes.subarray(end)])
    }
    case 7: {
      const other = dice.pick(samples)
      const from = dice.between(0, Math.max(0, other.byteLength - 1))
      return Buffer.concat([bytes.subarray(0, at), other.subarray(from)])
    }
    default:
      return withNumber(dice, bytes, at)
  }
}

/** Overwrites 1 to 8 bytes with a boundary value, or with roughly the remaining length. */
function withNumber(dice: Dice, bytes: Buffer, at: number): Buffer {
  const width = dice.pick([1, 2, 4, 8])
  if (at + width > bytes.byteLength) return bytes
  const left = bytes.byteLength - at - width
  const value = dice.chance(0.5)
    ? dice.pick(ODD_NUMBERS)
    : BigInt(Math.max(0, left + dice.between(-2, 2)))
  const number = Buffer.alloc(8)
  number.writeBigUInt64BE(value)
  const written = number.subarray(8 - width)
  bytes.set(dice.chance(0.8) ? written : written.toReversed(), at)
  return bytes
}

function lengthOf(dice: Dice): number {
  return dice.chance(0.01) ? LONG_BYTES : 2 ** dice.between(0, 6)
}

export function randomBytes(dice: Dice, length: number): Buffer {
  const bytes = Buffer.allocUnsafe(length)
  // Long runs need not be random: all of one byte is as bad.
  if (length > 1024) return bytes.fill(dice.between(0, 255))
  for (let at = 0; at < length; at++) bytes[at] = dice.between(0, 255)
  return bytes
}
