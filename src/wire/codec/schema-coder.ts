/**
 * Encodes, decodes and validates in a single pass. It is equivalent to dag-cbor plus zod, which cbor.ts falls back to.
 * Each schema is compiled into two functions on first use, so that the code is monomorphic for V8.
 */
import * as z from 'zod'
import type { CborReader } from './cbor-reader.ts'
import {
  compareKeys,
  isRecord,
  encodeMapKey,
  USE_SLOW_PATH,
  type CborWriter,
} from './cbor-writer.ts'
import { CodecSourceBuilder } from './coder-source.ts'
import { DigestBytes } from '../core/digest.ts'
import { KEYS_MAX, parseUntilFirstError } from './parse-first.ts'
import { DecodedStringCache } from './decoded-string-cache.ts'
import { generateValidationCode } from './validation-code.ts'
import { EncodedStringCache } from './encoded-string-cache.ts'

type Schema = z.core.$ZodType

/** A compiled schema. Both functions validate fully, and throw USE_SLOW_PATH for invalid or unsupported values. */
export interface CompiledCodec {
  write: (to: CborWriter, value: unknown) => void
  read: (from: CborReader) => unknown
}

/** Statements that write the variable `v` to `to`, and statements that read `v` from `from`. */
interface Code {
  readonly write: string
  readonly read: string
}

const coders = new WeakMap<Schema, CompiledCodec>()

export function compiledCodecFor(schema: Schema): CompiledCodec {
  const known = coders.get(schema)
  if (known !== undefined) return known
  const compile = (): CompiledCodec => {
    const source = new CodecSourceBuilder()
    const { write, read } = ownCodeOf(source, schema)
    const made = source.evaluate(`{ write(to, v) {${write}}, read(from) {let v;${read};return v} }`)
    return Object.assign(coder, made)
  }
  const coder: CompiledCodec = {
    write: (to, value) => compile().write(to, value),
    read: (from) => compile().read(from),
  }
  coders.set(schema, coder)
  return coder
}

/** Returns the code for a schema. Objects are called and not inlined, because they may be shared or recursive. */
function codeOf(source: CodecSourceBuilder, schema: Schema): Code {
  return schema instanceof z.ZodObject
    ? call(source, compiledCodecFor(schema))
    : ownCodeOf(source, schema)
}

function call(source: CodecSourceBuilder, coder: CompiledCodec): Code {
  const name = source.name(coder)
  return { write: `${name}.write(to, v)`, read: `v = ${name}.read(from)` }
}

function ownCodeOf(source: CodecSourceBuilder, schema: Schema): Code {
  if (schema === DigestBytes)
    return remembering(source, { write: 'to.digest(v)', read: 'v = from.hex(32)' })
  const checks = generateValidationCode(source, schema)
  const bare = checks === undefined ? undefined : uncheckedCodeOf(source, schema)
  if (bare === undefined) return call(source, plainCoder(schema))
  // Run the constraint checks last, because they assume that the value has the right type.
  const code = { write: `${bare.write};${checks}`, read: `${bare.read};${checks}` }
  return isText(schema) ? remembering(source, code) : code
}

const isText = (schema: Schema): boolean =>
  schema instanceof z.ZodString || schema instanceof z.ZodLiteral || schema instanceof z.ZodEnum

/** Wraps a string field's generated codec in a cache, so that it is skipped for the field's recent values. */
function remembering(source: CodecSourceBuilder, { write, read }: Code): Code {
  const written = source.name(new EncodedStringCache())
  const last = source.name(new DecodedStringCache())
  return {
    write: `if (!${written}.repeat(to, v)) {const start = to.at;${write};${written}.keep(to, v, start)}`,
    read: `if (${last}.isRepeated(from)) v = ${last}.text
      else {const start = from.at;${read};${last}.keep(from, v, start)}`,
  }
}

/** The fallback coder, which uses zod, for schema types that cannot be compiled. */
const plainCoder = (schema: Schema): CompiledCodec => ({
  write: (to, value) => to.value(z.encode(schema, value)),
  read(from) {
    from.isExact = false
    const parsed = parseUntilFirstError(schema, from.value())
    if (!parsed.success) throw USE_SLOW_PATH
    return parsed.data
  },
})

/** Returns the code for a schema's type without its checks, or undefined for an unsupported type. */
function uncheckedCodeOf(source: CodecSourceBuilder, schema: Schema): Code | undefined {
  if (schema instanceof z.ZodString) return leaf('string', 'text')
  if (schema instanceof z.ZodNumber) return leaf('number', 'number')
  if (schema instanceof z.ZodBoolean) return leaf('boolean', 'boolean')
  if (schema instanceof z.ZodLiteral) return choice(source, schema.def.values)
  if (schema instanceof z.ZodEnum) return choice(source, Object.values(schema.def.entries))
  if (schema instanceof z.ZodCustom || schema instanceof z.ZodUnknown) return ANYTHING
  if (schema instanceof z.ZodOptional || schema instanceof z.ZodDefault)
    return codeOf(source, schema.def.innerType)
  if (schema instanceof z.ZodNullable) return nullable(codeOf(source, schema.def.innerType))
  if (schema instanceof z.ZodArray) return list(codeOf(source, schema.def.element))
  if (schema instanceof z.ZodTuple && schema.def.rest === null)
    return tuple(schema.def.items.map((item) => codeOf(source, item)))
  if (schema instanceof z.ZodRecord) return record(source, schema.def)
  if (schema instanceof z.ZodObject && schema.def.catchall === undefined)
    return object(source, schema.def.shape)
  if (schema instanceof z.ZodDiscriminatedUnion) return union(source, schema.def)
  return undefined
}

/** Returns code that encodes `expression`, an element or field of the current value. */
const writing = (expression: string, { write }: Code): string =>
  `{const part = ${expression};{const v = part;${write}}}`
/** Returns code that decodes an element or field into the variable `v`, and then runs `statement`. */
const reading = ({ read }: Code, statement: string): string => `{let v;${read};${statement}}`

const leaf = (type: string, method: keyof CborReader & keyof CborWriter): Code => ({
  write: `if (typeof v !== '${type}') throw USE_SLOW_PATH;to.${method}(v)`,
  read: `v = from.${method}()`,
})

const ANYTHING: Code = { write: 'to.value(v)', read: 'v = from.value()' }

function choice(source: CodecSourceBuilder, values: readonly unknown[]): Code {
  const check = `if (!${source.name(new Set(values))}.has(v)) throw USE_SLOW_PATH`
  return { write: `${check};${ANYTHING.write}`, read: `${ANYTHING.read};${check}` }
}

const nullable = ({ write, read }: Code): Code => ({
  write: `if (v === null) to.value(null);else {${write}}`,
  read: `if (from.takeNull()) v = null;else {${read}}`,
})

const list = (element: Code): Code => ({
  write: `if (!Array.isArray(v)) throw USE_SLOW_PATH;to.list(v.length)
    for (let at = 0; at < v.length; at++) ${writing('v[at]', element)}`,
  read: `{const all = v = []
    for (let left = from.list(); left > 0; left--) ${reading(element, 'all.push(v)')}}`,
})

const tuple = (items: readonly Code[]): Code => ({
  write: `if (!Array.isArray(v) || v.length !== ${items.length}) throw USE_SLOW_PATH;to.list(v.length)
    ${items.map((item, at) => writing(`v[${at}]`, item)).join('')}`,
  read: `if (from.list() !== ${items.length}) throw USE_SLOW_PATH
    {const all = v = [];${items.map((item) => reading(item, 'all.push(v)')).join('')}}`,
})

const isFields = (value: unknown): boolean =>
  typeof value === 'object' && value !== null && isRecord(value)
const mustHaveFields = (source: CodecSourceBuilder): string =>
  `if (!${source.name(isFields)}(v)) throw USE_SLOW_PATH`

function record(
  source: CodecSourceBuilder,
  { keyType, valueType, mode }: z.ZodRecord['def'],
): Code | undefined {
  // Only plain string keys are supported, not enumerated or transformed ones.
  const isPlain =
    keyType instanceof z.ZodString && generateValidationCode(source, keyType) !== undefined
  if (!isPlain || mode === 'loose') return undefined
  const [key, value] = [codeOf(source, keyType), codeOf(source, valueType)]
  return {
    write: `${mustHaveFields(source)}
      {const names = to.sorted(Object.keys(v));to.map(names.length)
      for (const name of names) {${writing('name', key)}${writing('v[name]', value)}}}`,
    read: `{const all = v = {};let left = from.map();if (left > ${KEYS_MAX}) throw USE_SLOW_PATH
      for (let before = -1, name; left > 0; left--) {
        before = from.sortedAfter(before);${reading(key, 'name = v')}
        if (name === '__proto__') throw USE_SLOW_PATH;${reading(value, 'all[name] = v')}}}`,
  }
}

function object(source: CodecSourceBuilder, shape: Readonly<Record<string, Schema>>): Code {
  const fields = Object.entries(shape).map(([name, schema], place) => ({
    name,
    quoted: JSON.stringify(name),
    key: source.name(encodeMapKey(name)),
    variable: `field${place}`,
    mayMiss: schema instanceof z.ZodOptional,
    missing: missingOf(source, schema, `field${place}`),
    code: codeOf(source, schema),
  }))
  const sorted = fields.toSorted((a, b) => compareKeys(a.name, b.name))
  const taken = sorted.map(({ variable, quoted, mayMiss }) => {
    const otherwise = mayMiss ? '' : 'else throw USE_SLOW_PATH'
    return `const ${variable} = v[${quoted}];if (${variable} !== undefined) count++;${otherwise}`
  })
  const written = sorted.map(
    ({ variable, key, code }) =>
      `if (${variable} !== undefined) {to.words(${key});${writing(variable, code)}}`,
  )
  const read = sorted.map(
    ({ variable, key, code, missing }) => `let ${variable}
      if (left > 0 && from.takeWords(${key})) {left--;${reading(code, `${variable} = v`)}}
      else {${missing}}`,
  )
  // Create the fields in schema order. An object literal is fastest for the leading required ones.
  const firstOptional = fields.findIndex(({ mayMiss }) => mayMiss)
  const first = firstOptional === -1 ? fields : fields.slice(0, firstOptional)
  const literal = first.map(({ quoted, variable }) => `${quoted}: ${variable}`)
  const added = fields
    .slice(first.length)
    .map(({ quoted, variable }) => `if (${variable} !== undefined) v[${quoted}] = ${variable}`)
  return {
    write: [
      "if (typeof v !== 'object' || v === null) throw USE_SLOW_PATH",
      'let count = 0',
      ...taken,
      // Check the object's prototype after reading its fields, when V8 already knows it and the check is cheap.
      mustHaveFields(source),
      'to.map(count)',
      ...written,
    ].join(';'),
    // Keys that remain after the known fields are unknown to this version, so leave the map to the slow path.
    read: [
      'let left = from.map()',
      ...read,
      'if (left > 0) throw USE_SLOW_PATH',
      `v = {${literal.join()}}`,
      ...added,
    ].join(';'),
  }
}

/** Returns the code to run when a field is absent from the input. */
function missingOf(source: CodecSourceBuilder, schema: Schema, variable: string): string {
  if (schema instanceof z.ZodDefault)
    return `from.isExact = false;${variable} = ${source.name(schema.def)}.defaultValue`
  if (!(schema instanceof z.ZodOptional)) return 'throw USE_SLOW_PATH'
  const { _zod: internals } = schema.def.innerType
  return internals.optin === undefined ? '' : 'throw USE_SLOW_PATH'
}

/** Returns the code for a discriminated union, or undefined if an option has no fixed discriminator values. */
function union(
  source: CodecSourceBuilder,
  { discriminator, options }: z.ZodDiscriminatedUnion['def'],
): Code | undefined {
  const chosen = new Map<unknown, CompiledCodec>()
  for (const option of options) {
    const { _zod: internals } = option
    const values = internals.propValues?.[discriminator]
    if (values === undefined) return undefined
    for (const value of values) chosen.set(value, compiledCodecFor(option))
  }
  const optionOf = source.name((name: unknown): CompiledCodec => {
    const option = chosen.get(name)
    if (option === undefined) throw USE_SLOW_PATH
    return option
  })
  return {
    write: `${mustHaveFields(source)};${optionOf}(v[${JSON.stringify(discriminator)}]).write(to, v)`,
    read: `v = ${optionOf}(from.fieldAhead(${source.name(encodeMapKey(discriminator))})).read(from)`,
  }
}
