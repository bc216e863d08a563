/** Fetches the credentials that a lease names, for use by its build. */
import { MeshError } from '../../base/errors.ts'
import type { Lease } from '../../wire/work/work-messages.ts'
import type { BuildSpec } from '../executor/executor.ts'

/** Returns the values of all credentials of the lease. The caller must not retain them. */
export type CredentialProvider = (
  lease: Pick<Lease, 'attempt' | 'credentials'>,
  options: { readonly signal: AbortSignal },
) => Promise<readonly { readonly name: string; readonly value: Uint8Array }[]>

/**
 * Returns a function that fetches the credentials just before the build starts. Throws MESH0505 at once if this node
 * has no source of credentials.
 */
export function credentialsFor(
  lease: Lease,
  { give, node }: { readonly give: CredentialProvider | undefined; readonly node: string },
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
