/** Rejects derivations whose action would not fit in a lease, before anything is uploaded or scheduled. */
import { MeshError } from '../../base/errors.ts'
import { encodeAction, makeAction } from './action.ts'
import {
  ARGS_MAX,
  INPUTS_MAX,
  OUTPUTS_MAX,
  WIDE_JOBS_FEATURE,
  type Derivation,
} from './derivation.ts'
import { resolveDerivation } from './derivation-fields.ts'
import { sha256 } from '../core/digest.ts'
import type { Entry } from '../core/tree.ts'

export const ACTION_INLINE_BYTES_MAX = 1024 * 1024

const SOME_DIGEST = sha256('')
/** Placeholder for an output that is not built yet. */
const SOME_OUTPUT: Entry = { kind: 'file', digest: SOME_DIGEST, size: 0, executable: false }
/** Upper bounds on the encoded size of one input, which may be a symlink, and of an action's fixed parts. */
const INPUT_BYTES = { entry: 5_000, output: 600 }
const FIXED_BYTES = 64 * 1024

type Part = Pick<Derivation, 'args' | 'env' | 'inputs'>

/** Throws MESH0211 if the derivation's action would be too large for a lease. */
export function checkActionLimits(derivation: Derivation): void {
  const { name, system, variants, outputs, needs } = derivation
  if (outputs.length > OUTPUTS_MAX && !needs.features.includes(WIDE_JOBS_FEATURE))
    throw new MeshError(
      'MESH0211',
      `derivation "${name}" has ${outputs.length} outputs, the limit is ${OUTPUTS_MAX}`,
    )
  let bound = FIXED_BYTES + boundOf(derivation)
  for (const variant of variants) bound += boundOf(variant)
  if (bound <= ACTION_INLINE_BYTES_MAX) return
  const resolved = resolveDerivation(derivation, () => SOME_OUTPUT)
  if (resolved === undefined) return
  const check = (what: string, count: number, max: number): void => {
    if (count <= max) return
    throw new MeshError(
      'MESH0211',
      `derivation "${name}" has ${count} ${what}, the limit is ${max}`,
      {
        ...(derivation.where === undefined ? {} : { where: derivation.where }),
        hints: ['put long texts into files, and many files into one directory that is one input'],
      },
    )
  }
  const places = variants.map(({ host, machine }) => ({ system: host, machine }))
  for (const place of [{ system }, ...places]) {
    const action = makeAction(resolved, place, SOME_DIGEST)
    check('arguments', action.argv.length - 1, ARGS_MAX)
    check('inputs', action.inputs.length, INPUTS_MAX)
    const { byteLength } = encodeAction(action)
    check('bytes of arguments, variables and inputs', byteLength, ACTION_INLINE_BYTES_MAX)
  }
}

/** Returns a cheap upper bound on the encoded size; over the limit if there are more than ARGS_MAX arguments. */
function boundOf({ args, env, inputs }: Part): number {
  let bytes = 0
  for (const { kind } of Object.values(inputs)) bytes += INPUT_BYTES[kind]
  for (const arg of args) bytes += 3 * arg.length + ACTION_INLINE_BYTES_MAX / ARGS_MAX
  for (const [name, value] of Object.entries(env)) bytes += 3 * (name.length + value.length) + 10
  return bytes
}
