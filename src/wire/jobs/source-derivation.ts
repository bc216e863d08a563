/** A file that a worker downloads by itself, as a derivation. Such jobs are alike where the sha256 is, whatever the URLs are. */
import { BUILTIN_FETCH, DEFAULT_LIMITS, DEFAULT_NEEDS, type Derivation } from './derivation.ts'

export const derivationOfSource = (
  name: string,
  fetch: NonNullable<Derivation['fetch']>,
): Omit<Derivation, 'inputs' | 'variants' | 'image'> & {
  readonly inputs: Record<string, never>
  readonly variants: never[]
} => ({
  name,
  builder: BUILTIN_FETCH,
  args: [],
  env: {},
  inputs: {},
  outputs: ['out'],
  system: 'any',
  hosts: [],
  variants: [],
  network: true,
  sealed: false,
  tools: [],
  needs: DEFAULT_NEEDS,
  run: DEFAULT_LIMITS,
  fetch,
})
