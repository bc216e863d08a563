/**
 * Validates untrusted input, stopping at the first error.
 *
 * zod reports all errors, and a 16 MiB message can hold millions of invalid elements: that took 80 s and 3 GB. zod's
 * own `abortEarly` stops only at a wrong type; here lists also stop at an element that fails a check.
 * test/wire/codec/cbor.test.ts counts the work.
 */
import * as z from 'zod'

const FIRST = { jitless: false, abortEarly: true }

/** Maximum number of keys in one map. zod validates all keys, even after an error. */
export const KEYS_MAX = 65_536

/** Schemas that were already visited, and element schemas that were already patched to abort early. */
const seen = new WeakSet<object>()
const stopping = new WeakSet<object>()

/** Like `safeParse`, but stops soon after the first issue. */
export function parseUntilFirstError<T>(
  schema: z.core.$ZodType<T>,
  value: unknown,
): z.ZodSafeParseResult<T> {
  lookThrough(schema)
  return z.safeParse(schema, value, FIRST)
}

function lookThrough(member: unknown): void {
  if (typeof member !== 'object' || member === null || seen.has(member)) return
  seen.add(member)
  if (member instanceof z.ZodArray) stopAt(member.def.element)
  if (member instanceof z.ZodRecord) limitKeys(member)
  for (const inner of Object.values(member instanceof z.ZodType ? member.def : member))
    lookThrough(inner)
}

/** Patches an element schema to abort its list at the first issue. Parses without `abortEarly` are unaffected. */
function stopAt({ _zod: internals }: z.core.$ZodType): void {
  if (stopping.has(internals)) return
  stopping.add(internals)
  const run = internals.run.bind(internals)
  internals.run = (payload, context) => {
    const result = run(payload, context)
    if (context.abortEarly !== true || result instanceof Promise) return result
    const [first] = result.issues
    if (first !== undefined) result.issues[0] = { ...first, continue: false }
    return result
  }
}

function limitKeys({ _zod: internals }: z.ZodRecord): void {
  const run = internals.run.bind(internals)
  internals.run = (payload, context) => {
    const { value } = payload
    const isObject = typeof value === 'object' && value !== null
    if (context.abortEarly !== true || !isObject || Object.keys(value).length <= KEYS_MAX)
      return run(payload, context)
    const message = `expected at most ${KEYS_MAX} keys`
    payload.issues.push({ code: 'custom', message, input: value })
    return payload
  }
}
