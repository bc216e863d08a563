/** Builds the derivation for a file that a worker downloads. Its job key depends on the sha256, not the URLs. */
import { BUILTIN_FETCH, DEFAULT_LIMITS, DEFAULT_NEEDS, type Derivation } from './derivation.ts'

export const makeDownloadDerivation = (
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
