/** The checks of a schema beyond its kind, such as bounds and patterns, as JavaScript for schema-coder.ts. */
import * as core from 'zod/v4/core'
import type { CoderSource } from './coder-source.ts'

type Schema = core.$ZodType

/** Statements that throw ODD unless the variable `v` passes; undefined where a check is not known here. */
export function checksOf(source: CoderSource, schema: Schema): string | undefined {
  const { _zod: internals } = schema
  const { def, traits } = internals
  const checks = def.checks ?? []
  // Some schemas are a check themselves: whole numbers, and custom ones.
  const all = traits.has('$ZodCheck') ? [schema, ...checks] : checks
  const conditions = all.map((check) => conditionOf(source, check))
  if (conditions.includes(undefined)) return undefined
  return conditions.map((condition) => `if (!(${condition})) throw ODD`).join(';')
}

/** Undefined for a check that may change the value, or is not always made. */
function conditionOf(source: CoderSource, check: core.$ZodCheck | Schema): string | undefined {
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

/** The definition of a check. */
const defOf = <D>({ _zod: internals }: { readonly _zod: { readonly def: D } }): D => internals.def
