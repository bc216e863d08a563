/**
 * Remembers for each crate what its traces showed and the prediction lacked. The crate may no longer read such an input,
 * so a job gets it only with contents that a compile has asked for.
 */
import { resolve } from 'node:path'
import * as z from 'zod'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import type { RustCommand } from '../inputs/command.ts'
import { INPUTS_MAX } from '../inputs/input-set.ts'

/** Earlier states of an input are kept, so that a switch of branches gives hits at once. */
const STATES_PER_INPUT = 8

const ExtraInputs = z.object({
  /** Paths as a relocated job spells them, so that they also hold in another checkout. */
  paths: z.array(z.string()),
  /** Directories that a macro lists. */
  listed: z.array(z.string()),
  /** Paths of which a macro has asked only whether they exist. */
  tested: z.array(z.string()),
  variables: z.array(z.string()),
  /** The `stateOf` each of `paths` and `variables` when a compile asked for it. */
  asked: z.array(z.string()),
  /** Whether the result depends on real paths, so that the job cannot be relocated. */
  needsRealPaths: z.boolean(),
  /** Whether the crate has warnings, whose layout depends on the terminal's width. */
  needsWidth: z.boolean(),
})
export type ExtraInputs = z.infer<typeof ExtraInputs>

export const NO_EXTRA_INPUTS: ExtraInputs = {
  paths: [],
  listed: [],
  tested: [],
  variables: [],
  asked: [],
  needsRealPaths: false,
  needsWidth: false,
}

/** Identifies a file or variable with its contents. */
export const stateOf = (name: string, contents: string): string => sha256(`${name}\0${contents}`)

/** Identifies one of cargo's units. Its hash is in the name of the outputs or of their directory. */
export const unitKeyOf = (
  { stem, source, options, outDirectory }: RustCommand,
  { cwd }: { readonly cwd: string },
): Digest =>
  sha256(
    JSON.stringify([
      ...['rust unit', resolve(cwd, source), stem],
      /[\da-f]{16}(?=\/\w+$)/.exec(outDirectory)?.[0],
      options.some(([name]) => name === '--remap-path-prefix'),
    ]),
  )

export const loadExtraInputs = (cache: LocalCache, unit: Digest): ExtraInputs =>
  ExtraInputs.safeParse(JSON.parse(cache.get('answer', unit)?.toString() ?? '0')).data ??
  NO_EXTRA_INPUTS

export const saveExtraInputs = (cache: LocalCache, unit: Digest, extra: ExtraInputs): void =>
  cache.set('answer', unit, Buffer.from(JSON.stringify(extra)))

/** Returns the union, or undefined if `more` adds nothing. */
export function withMore(known: ExtraInputs, more: ExtraInputs): ExtraInputs | undefined {
  const union = (field: 'paths' | 'listed' | 'tested' | 'variables'): string[] =>
    [...new Set([...known[field], ...more[field]])].slice(-INPUTS_MAX)
  const inputCount = 1 + union('paths').length + union('variables').length
  const all = {
    paths: union('paths'),
    listed: union('listed'),
    tested: union('tested'),
    variables: union('variables'),
    asked: [...new Set(known.asked).difference(new Set(more.asked)), ...new Set(more.asked)].slice(
      -STATES_PER_INPUT * inputCount,
    ),
    needsRealPaths: known.needsRealPaths || more.needsRealPaths,
    needsWidth: known.needsWidth || more.needsWidth,
  }
  return JSON.stringify(all) === JSON.stringify(known) ? undefined : all
}
