/** Estimates what a graph costs its coordinator. Its weight is its memory, in units of a typical derivation. */
import { inputsOf } from './derivation-inputs.ts'
import type { Derivation, Graph } from './derivation.ts'

/** Size of a typical derivation. Each multiple of it adds one to a derivation's weight. */
export const USUAL_BYTES = 4 * 1024
/** Fixed overhead of a derivation, excluding its strings. */
const LEAST_BYTES = 300
/** Approximate size of one input: name, digest and length. The output of a derivation has only two names. */
const INPUT_BYTES = { entry: 200, output: 120 }

export function graphMemoryWeight({ derivations }: Pick<Graph, 'derivations'>): number {
  return derivations.reduce((sum, derivation) => sum + weightOfOne(derivation), 0)
}

/** Estimates the graph's size in the journal. */
export function estimateGraphBytes({ derivations }: Graph): number {
  return derivations.reduce((sum, derivation) => sum + LEAST_BYTES + bytesOfOne(derivation), 0)
}

const weightOfOne = (derivation: Derivation): number =>
  1 + Math.floor(bytesOfOne(derivation) / USUAL_BYTES)

function bytesOfOne(derivation: Derivation): number {
  const { fetch, variants, tools, extensions } = derivation
  let bytes = extensions === undefined ? 0 : JSON.stringify(extensions).length
  for (const { kind } of inputsOf(derivation)) bytes += INPUT_BYTES[kind]
  for (const { args, env } of [derivation, ...variants])
    for (const text of [...args, ...Object.keys(env), ...Object.values(env)]) bytes += text.length
  for (const text of [...tools, ...(fetch?.urls ?? [])]) bytes += text.length
  return bytes
}
