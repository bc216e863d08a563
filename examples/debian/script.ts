/** Describes the jobs that run the shell scripts of this directory. */
import { join } from 'node:path'
import { path, type DerivationOptions, type Input } from '@buildmesh/mesh/api'

export type Inputs = readonly (readonly [name: string, input: Input])[]

export function script(
  name: string,
  given: Inputs,
  args: readonly string[] = [],
): DerivationOptions<['out']> {
  const inputs: Record<string, Input> = { [name]: path(join(import.meta.dirname, name)) }
  for (const [key, input] of given) inputs[key] = input
  return { builder: '/bin/sh', args: ['-eu', name, ...args], inputs }
}
