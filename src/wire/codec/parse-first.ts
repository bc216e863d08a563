/**
 * Validates untrusted input, stopping at the first error.
 *
 * zod reports all errors, and a 16 MiB message can hold millions of invalid elements: that took 80 s and 3 GB. zod's
 * own `abortEarly` stops only at a wrong type; here lists also stop at an element that fails a check.
 * test/wire/codec/cbor.test.ts counts the work.
 */
import * as z from 'zod'

const FIRST = { jitless: false, abortEarly: true }

/** Of one map. All of them are looked at, whatever is wrong with the first. */
export const KEYS_MAX = 65_536

/** Schemas that have been looked through, and elements that stop their lists. */
const seen = new WeakSet<object>()
const stopping = new WeakSet<object>()

/** Like `safeParse`; its error has the first problem, and few others. */
export function parseFirst<T>(schema: z.core.$ZodType<T>, value: unknown): z.ZodSafeParseResult<T> {
  lookThrough(schema)
  return z.safeParse(schema, value, FIRST)
}

function lookThrough(part: unknown): void {
  if (typeof part !== 'object' || part === null || seen.has(part)) return
  seen.add(part)
  if (part instanceof z.ZodArray) stopAt(part.def.element)
  if (part instanceof z.ZodRecord) limitKeys(part)
  for (const inner of Object.values(part instanceof z.ZodType ? part.def : part)) lookThrough(inner)
}

/** Whoever wants to hear of all problems still does. */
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
