/**
 * Extensions, by which derivations, actions, results and certificates gain fields (ADR 71). Every node keeps all of
 * them. A node may ignore an optional one, but must not act on an object with a required one that it does not know.
 */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { text } from './names.ts'

const EXTENSIONS_MAX = 8
/** Maximum length of one extension's value as JSON. */
const VALUE_CHARS_MAX = 4096

const Name = z.string().regex(/^[a-z][a-z0-9-]{0,31}$/, 'an extension has 1-32 of a-z 0-9 -')
const Scalar = z.union([z.boolean(), z.int(), text(VALUE_CHARS_MAX)])
/** These values are the same in JSON and CBOR, so a node can convert them without knowing their meaning. */
const Value = z
  .union([Scalar, z.array(Scalar), z.record(Name, Scalar)])
  .refine(
    (value) => JSON.stringify(value).length <= VALUE_CHARS_MAX,
    `an extension has at most ${VALUE_CHARS_MAX} characters`,
  )

export const ExtensionValues = z
  .record(Name, Value)
  .refine(
    (values) => Object.keys(values).length <= EXTENSIONS_MAX,
    `expected at most ${EXTENSIONS_MAX} extensions`,
  )
export type ExtensionValues = z.infer<typeof ExtensionValues>

export const Extensions = z.object({
  required: ExtensionValues.optional(),
  optional: ExtensionValues.optional(),
})

export interface Extensible {
  readonly extensions?: z.infer<typeof Extensions> | undefined
}

/** Returns the sorted names of the required extensions. */
export const requiredExtensionNames = ({ extensions }: Extensible): string[] =>
  extensions?.required === undefined ? [] : Object.keys(extensions.required).toSorted()

/** Throws MESH0210 if `object` requires an extension that is not among `known`. `what` names the object. */
export function checkExtensionsKnown(
  object: Extensible,
  what: string,
  known: readonly string[] = [],
): void {
  const unknown = requiredExtensionNames(object).find((name) => !known.includes(name))
  if (unknown === undefined) return
  throw new MeshError(
    'MESH0210',
    `${what} requires the extension "${unknown}", which this version of mesh does not know`,
    { hints: ['upgrade mesh on the machine that reports this'] },
  )
}
