/** Generates malicious messages that still decode, and that refer to existing state. */
import assert from 'node:assert/strict'
import { MeshError } from '../../src/base/errors.ts'
import type { Dice } from '../sim/dice.ts'
import { mutated, type Form } from './mutate.ts'

const TRIES = 8
const HANG_MS = 20_000

/** Returns mutated bytes that usually decode, so that a session gets past its first message. */
export function hostileBytes(
  dice: Dice,
  samples: readonly Uint8Array[],
  form: Form,
  decode: (bytes: Uint8Array) => unknown,
): Uint8Array {
  for (let left = TRIES; ; left--) {
    const bytes = mutated(dice, samples, form)
    if (left === 0 || dice.chance(0.02)) return bytes
    try {
      decode(bytes)
      return bytes
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
    }
  }
}

/** Returns a mutated value that decodes, or undefined if no try succeeded. */
export function hostileValue<T>(
  dice: Dice,
  samples: readonly Uint8Array[],
  form: Form,
  decode: (bytes: Uint8Array) => T,
): T | undefined {
  for (let left = TRIES; left > 0; left--)
    try {
      return decode(mutated(dice, samples, form))
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
    }
  return undefined
}

/** Replaces the names in a sample with equally long names of existing objects. */
export function renamed(
  bytes: Uint8Array,
  names: Readonly<Record<string, () => string>>,
): Uint8Array {
  let text = Buffer.from(bytes).toString('latin1')
  for (const [name, other] of Object.entries(names))
    text = text.replaceAll(name, () => {
      const chosen = other()
      assert.equal(chosen.length, name.length)
      return chosen
    })
  return Buffer.from(text, 'latin1')
}

/** Fails if `promise` never settles. The limit is in real time, because zlib and files wait for the thread pool. */
export async function mustEnd<T>(what: string, promise: Promise<T>): Promise<T> {
  const hang = Promise.withResolvers<never>()
  const error = new assert.AssertionError({ message: `${what} did not end` })
  using _ = setTimeout(hang.reject, HANG_MS, error)
  return await Promise.race([promise, hang.promise])
}
