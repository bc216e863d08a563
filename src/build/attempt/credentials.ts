/** The secrets that a lease names, from whoever has them to the build that is given them. */
import { MeshError } from '../../base/errors.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import type { BuildSpec } from '../executor/executor.ts'

/** Gives the values of all that the lease names. The caller keeps none of them. */
export type GiveCredentials = (
  lease: Pick<Lease, 'attempt' | 'credentials'>,
  options: { readonly signal: AbortSignal },
) => Promise<readonly { readonly name: string; readonly value: Uint8Array }[]>

/** Asks for them when the build is about to begin. Throws MESH0505 at once where nobody here can be asked. */
export function credentialsFor(
  lease: Lease,
  { give, node }: { readonly give: GiveCredentials | undefined; readonly node: string },
): (signal: AbortSignal) => Promise<BuildSpec['credentials']> {
  const { credentials: names = [], name: job } = lease
  if (names.length === 0) return () => Promise.resolve(undefined)
  if (give === undefined)
    throw new MeshError(
      'MESH0505',
      `${job} uses credentials (${names.join(', ')}), and ${node} has no way to get any`,
    )
  return async (signal) => {
    const given = new Map((await give(lease, { signal })).map(({ name, value }) => [name, value]))
    return names.map((name) => {
      const value = given.get(name)
      if (value === undefined)
        throw new MeshError('MESH0505', `${node} was not given the credential ${name} for ${job}`)
      return { name, value: Buffer.from(value).toString('base64') }
    })
  }
}
