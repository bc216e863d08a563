/**
 * Mutates dag-cbor values but keeps them well-formed, so that they reach the schema and the code behind it. Nodes are
 * dropped, repeated, swapped, retyped, nested or enlarged.
 */
import * as dagCbor from '@ipld/dag-cbor'
import type { Dice } from '../sim/dice.ts'

type Kind = 'text' | 'number' | 'bytes' | 'list' | 'map' | 'other'
type Map = Readonly<Record<string, unknown>>

const ODD_TEXTS: readonly string[] = [
  '',
  '\0',
  '.',
  '..',
  '../../x',
  '/',
  '/a/./b',
  'a/b',
  '__proto__',
  'constructor',
  'hasOwnProperty',
  'ü',
  '🎉',
  '\u{ffff}',
  '\r\n',
  '\u{1b}[2J',
  ' ',
  'a'.repeat(64),
  'a'.repeat(4097),
  'any',
  'builtin:fetch',
  '%',
  '//[',
]
const ODD_NUMBERS: readonly (number | bigint)[] = [
  0,
  1,
  2,
  -1,
  0.5,
  -0.5,
  255,
  256,
  4096,
  4097,
  65_536,
  2 ** 31 - 1,
  2 ** 31,
  2 ** 32 - 1,
  2 ** 32,
  2 ** 43,
  Number.MAX_SAFE_INTEGER,
  2 ** 53,
  -(2 ** 53),
  Number.MAX_VALUE,
  Number.MIN_VALUE,
  2n ** 64n - 1n,
]
/** Common length limits. Code that prefixes such a string must truncate it, possibly inside a character. */
const TEXT_LENGTHS = [64, 128, 256, 512, 1024, 4096]
/** A nesting depth that overflows the stack of a recursive decoder. */
const DEEP = 20_000
/** Limits for repeating a value: count and total bytes. */
const MANY = 2 ** 14
const MANY_BYTES = 128 * 1024

/** The values of all samples by kind, for splicing into other messages. */
type Pool = Readonly<Record<Kind, readonly unknown[]>>

const values = new WeakMap<Uint8Array, unknown>()
const pools = new WeakMap<readonly Uint8Array[], Pool>()

/** Mutates the dag-cbor part of a sample, which `bodyOf` selects. Returns undefined if the result cannot be encoded. */
export function mutateCbor(
  dice: Dice,
  sample: Uint8Array,
  samples: readonly Uint8Array[],
  bodyOf: (sample: Uint8Array) => Uint8Array = (all) => all,
): Uint8Array | undefined {
  if (dice.chance(0.0005)) return deep(dice)
  const pool = poolOf(samples, bodyOf)
  let value = valueOf(sample, bodyOf)
  do value = changedWithin(dice, value, pool)
  while (dice.chance(0.3))
  try {
    return dagCbor.encode(value)
  } catch {
    return undefined
  }
}

function valueOf(sample: Uint8Array, bodyOf: (sample: Uint8Array) => Uint8Array): unknown {
  if (!values.has(sample)) values.set(sample, dagCbor.decode(bodyOf(sample)))
  return values.get(sample)
}

function poolOf(samples: readonly Uint8Array[], bodyOf: (sample: Uint8Array) => Uint8Array): Pool {
  const known = pools.get(samples)
  if (known !== undefined) return known
  const pool: Record<Kind, unknown[]> = {
    text: [],
    number: [],
    bytes: [],
    list: [],
    map: [],
    other: [null, true, false],
  }
  const gather = (value: unknown): void => {
    pool[kindOf(value)].push(value)
    if (Array.isArray(value)) value.forEach(gather)
    else if (isMap(value)) Object.values(value).forEach(gather)
  }
  for (const sample of samples) gather(valueOf(sample, bodyOf))
  pools.set(samples, pool)
  return pool
}

function kindOf(value: unknown): Kind {
  if (typeof value === 'string') return 'text'
  if (typeof value === 'number' || typeof value === 'bigint') return 'number'
  if (value instanceof Uint8Array) return 'bytes'
  if (Array.isArray(value)) return 'list'
  return isMap(value) ? 'map' : 'other'
}

const isMap = (value: unknown): value is Map =>
  typeof value === 'object' &&
  value !== null &&
  !Array.isArray(value) &&
  !(value instanceof Uint8Array)

function changedWithin(dice: Dice, value: unknown, pool: Pool): unknown {
  if (Array.isArray(value) && value.length > 0 && dice.chance(0.8)) {
    const at = dice.between(0, value.length - 1)
    return value.with(at, changedWithin(dice, value[at], pool))
  }
  if (isMap(value) && dice.chance(0.85)) {
    const keys = Object.keys(value)
    if (keys.length > 0) {
      const key = dice.pick(keys)
      return { ...value, [key]: changedWithin(dice, value[key], pool) }
    }
  }
  return changed(dice, value, pool)
}

function changed(dice: Dice, value: unknown, pool: Pool): unknown {
  const choice = dice.fraction()
  // Most mutations keep the type; otherwise few would pass the schema.
  if (choice < 0.1) return oddOf(dice, pool, dice.pick(KINDS))
  if (choice < 0.4) return oddOf(dice, pool, kindOf(value))
  if (choice < 0.42) return dice.chance(0.5) ? [value] : { [dice.pick(ODD_TEXTS)]: value }
  if (typeof value === 'string') return changedText(dice, value)
  if (typeof value === 'number') return changedNumber(dice, value)
  if (value instanceof Uint8Array) return changedBytes(dice, value, pool)
  if (Array.isArray(value)) return changedList(dice, value, pool)
  return isMap(value) ? changedMap(dice, value, pool) : oddOf(dice, pool, 'other')
}

const KINDS: readonly Kind[] = ['text', 'number', 'bytes', 'list', 'map', 'other']

/** Returns a value of this kind from another sample, or an edge case. */
function oddOf(dice: Dice, pool: Pool, kind: Kind): unknown {
  const known = pool[kind]
  if (known.length > 0 && dice.chance(0.6)) return dice.pick(known)
  switch (kind) {
    case 'text':
      return dice.pick(ODD_TEXTS)
    case 'number':
      return dice.pick(ODD_NUMBERS)
    case 'bytes':
      return new Uint8Array(dice.pick([0, 1, 31, 32, 33, 64, 65])).fill(dice.between(0, 255))
    case 'list':
      return dice.chance(0.02) ? Array.from({ length: MANY }, () => 0) : []
    case 'map':
      return {}
    case 'other':
      return dice.pick([null, true, false])
  }
}

function changedText(dice: Dice, value: string): string {
  const at = dice.between(0, value.length)
  const rest = value.slice(at)
  switch (dice.between(0, 4)) {
    case 0:
      return value.slice(0, at)
    case 1:
      return value.slice(0, at) + dice.pick(ODD_TEXTS) + rest
    case 3:
      return 'x'.repeat(dice.between(0, 1)) + '🎉'.repeat(dice.pick(TEXT_LENGTHS) / 2 - 1)
    case 2:
      return value.slice(0, at) + String.fromCodePoint(dice.between(1, 0x7f)) + rest.slice(1)
    default:
      return value.repeat(dice.chance(0.05) ? 1_000 : 2)
  }
}

function changedNumber(dice: Dice, value: number): unknown {
  return dice.pick([value + 1, value - 1, -value, value * 2, Math.floor(value / 2)])
}

function changedBytes(dice: Dice, value: Uint8Array, pool: Pool): Uint8Array {
  // A byte string may contain a nested message.
  if (value.byteLength > 64 && dice.chance(0.7))
    try {
      return dagCbor.encode(changedWithin(dice, dagCbor.decode(value), pool))
    } catch {
      // The bytes are not dag-cbor.
    }
  const bytes = new Uint8Array(value)
  const at = dice.between(0, Math.max(0, bytes.length - 1))
  if (bytes.length === 0 || dice.chance(0.2)) return Buffer.concat([bytes, Uint8Array.of(at)])
  if (dice.chance(0.3)) return bytes.subarray(0, at)
  bytes[at] = dice.between(0, 255)
  return bytes
}

function changedList(dice: Dice, value: readonly unknown[], pool: Pool): unknown[] {
  const at = dice.between(0, Math.max(0, value.length - 1))
  const [before, rest] = [value.slice(0, at), value.slice(at)]
  switch (dice.between(0, 4)) {
    case 0:
      return [...before, ...rest.slice(1)]
    case 1: {
      const times = dice.chance(0.01) ? manyOf(rest[0] ?? 0) : dice.between(1, 3)
      return [...before, ...Array.from({ length: times }, () => rest[0] ?? 0), ...rest]
    }
    case 2:
      return value.toReversed()
    case 3:
      return [...value, oddOf(dice, pool, dice.pick(KINDS))]
    default: {
      const other = oddOf(dice, pool, 'list')
      return [...before, ...(Array.isArray(other) ? other : []), ...rest]
    }
  }
}

function changedMap(dice: Dice, value: Map, pool: Pool): Map {
  const entries = Object.entries(value)
  const at = dice.between(0, Math.max(0, entries.length - 1))
  const [key = '', inner] = entries[at] ?? []
  switch (dice.between(0, 3)) {
    case 0:
      return Object.fromEntries(entries.toSpliced(at, 1))
    case 1:
      return { ...value, [dice.pick(ODD_TEXTS)]: inner ?? 0 }
    case 2: {
      const times = dice.chance(0.01) ? manyOf(inner ?? 0) : 2
      const more = Array.from({ length: times }, (_, n) => [`${key}${n}`, inner ?? 0] as const)
      return { ...value, ...Object.fromEntries(more) }
    }
    default: {
      const other = oddOf(dice, pool, 'map')
      return { ...value, ...(isMap(other) ? other : {}) }
    }
  }
}

const manyOf = (value: unknown): number =>
  Math.min(MANY, Math.ceil(MANY_BYTES / dagCbor.encode(value).byteLength))

/** Returns lists or maps that are nested more deeply than an encoder could produce. */
function deep(dice: Dice): Uint8Array {
  const unit = dice.pick(['81', 'a16161'])
  return Buffer.from(`${unit.repeat(dice.between(1, DEEP))}80`, 'hex')
}
