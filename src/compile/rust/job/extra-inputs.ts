/** Remembers for each crate what its traces showed and the prediction lacked. An entry only adds to a key, so a stale one is harmless. */
import * as z from 'zod'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import type { RustCommand } from '../inputs/command.ts'
import { INPUTS_MAX } from '../inputs/input-set.ts'

const ExtraInputs = z.object({
  /** Paths as a relocated job spells them, so that they also hold in another checkout. */
  paths: z.array(z.string()),
  /** Directories that a macro lists. */
  listed: z.array(z.string()),
  variables: z.array(z.string()),
  /** Whether the result depends on real paths, so that the job cannot be relocated. */
  needsRealPaths: z.boolean(),
  /** Whether the crate has warnings, whose layout depends on the terminal's width. */
  needsWidth: z.boolean(),
})
export type ExtraInputs = z.infer<typeof ExtraInputs>

export const NO_EXTRA_INPUTS: ExtraInputs = {
  paths: [],
  listed: [],
  variables: [],
  needsRealPaths: false,
  needsWidth: false,
}

const keyOf = ({ stem, options }: RustCommand): Digest =>
  sha256(`rust ${stem} ${options.some(([name]) => name === '--remap-path-prefix')}`)

export const loadExtraInputs = (cache: LocalCache, command: RustCommand): ExtraInputs =>
  ExtraInputs.safeParse(JSON.parse(cache.get('answer', keyOf(command))?.toString() ?? '0')).data ??
  NO_EXTRA_INPUTS

export const storeExtraInputs = (
  cache: LocalCache,
  command: RustCommand,
  extra: ExtraInputs,
): void => cache.set('answer', keyOf(command), Buffer.from(JSON.stringify(extra)))

/** Returns the union, or undefined if `more` adds nothing. */
export function withMore(known: ExtraInputs, more: ExtraInputs): ExtraInputs | undefined {
  const union = (field: 'paths' | 'listed' | 'variables'): string[] =>
    [...new Set([...known[field], ...more[field]])].slice(-INPUTS_MAX)
  const all = {
    paths: union('paths'),
    listed: union('listed'),
    variables: union('variables'),
    needsRealPaths: known.needsRealPaths || more.needsRealPaths,
    needsWidth: known.needsWidth || more.needsWidth,
  }
  return JSON.stringify(all) === JSON.stringify(known) ? undefined : all
}
