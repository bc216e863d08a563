/** Generates JavaScript for a schema's constraints, such as bounds and patterns, for schema-coder.ts. */
import * as core from 'zod/v4/core'
import type { CodecSourceBuilder } from './coder-source.ts'

type Schema = core.$ZodType

/** Returns statements that throw USE_SLOW_PATH unless the variable `v` is valid, or undefined if a check is unsupported. */
export function generateValidationCode(
  source: CodecSourceBuilder,
  schema: Schema,
): string | undefined {
  const { _zod: internals } = schema
  const { def, traits } = internals
  const checks = def.checks ?? []
  // In zod, an integer or custom schema is itself a check, in addition to those attached to it.
  const all = traits.has('$ZodCheck') ? [schema, ...checks] : checks
  const conditions = all.map((check) => conditionOf(source, check))
  if (conditions.includes(undefined)) return undefined
  return conditions.map((condition) => `if (!(${condition})) throw USE_SLOW_PATH`).join(';')
}

/** Returns a check as an expression, or undefined if it is conditional or may change the value. */
function conditionOf(
  source: CodecSourceBuilder,
  check: core.$ZodCheck | Schema,
): string | undefined {
  if (check instanceof core.$ZodCustom && defOf(check).when === undefined)
    return `${source.name(defOf(check).fn)}(v)`
  if (check instanceof core.$ZodCheckRegex) {
    const { pattern } = defOf(check)
    if (pattern.global || pattern.sticky) return undefined
    return `${source.name(pattern)}.test(v)`
  }
  if (check instanceof core.$ZodCheckMaxLength) return `v.length <= ${defOf(check).maximum}`
  if (check instanceof core.$ZodCheckMinLength) return `v.length >= ${defOf(check).minimum}`
  if (check instanceof core.$ZodCheckLengthEquals) return `v.length === ${defOf(check).length}`
  if (check instanceof core.$ZodCheckNumberFormat)
    return defOf(check).format === 'safeint' ? 'Number.isSafeInteger(v)' : undefined
  if (check instanceof core.$ZodCheckLessThan)
    return `v ${defOf(check).inclusive ? '<=' : '<'} ${Number(defOf(check).value)}`
  if (check instanceof core.$ZodCheckGreaterThan)
    return `v ${defOf(check).inclusive ? '>=' : '>'} ${Number(defOf(check).value)}`
  return undefined
}

const defOf = <D>({ _zod: internals }: { readonly _zod: { readonly def: D } }): D => internals.def
