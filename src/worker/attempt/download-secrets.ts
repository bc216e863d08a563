/** Turns the secrets of a fixed-output derivation into what its download needs: variables, or passwords by host. */
import { isUtf8 } from 'node:buffer'
import { MeshError } from '../../base/errors.ts'
import { parseNetrc, type Login } from '../../formats/netrc.ts'
import type { DownloadSecrets } from '../../nix/derivations/download-options.ts'
import type { BuildSpec } from '../executor/executor.ts'

type Credentials = BuildSpec['credentials']

/** Returns a secret as `$(cat FILE)` would. Throws MESH0203. */
function textOf(secret: string, credentials: Credentials): string {
  const given = credentials?.find(({ name }) => name === secret)
  if (given === undefined)
    throw new MeshError('MESH0203', `the secret ${secret} is not among the job's run.credentials`)
  const bytes = Buffer.from(given.value, 'base64')
  if (!isUtf8(bytes) || bytes.includes(0))
    throw new MeshError('MESH0203', `the secret ${secret} is not text, so no download can use it`)
  return bytes.toString().replace(/[\r\n]+$/, '')
}

/** Returns the values of the variables. Throws MESH0203. */
export const secretVariablesOf = (
  { impureEnv }: DownloadSecrets,
  credentials: Credentials,
): ReadonlyMap<string, string> =>
  new Map([...impureEnv].map(([variable, secret]) => [variable, textOf(secret, credentials)]))

/** Returns the logins by host. Throws MESH0203. */
export function loginsOf(
  { netrc }: DownloadSecrets,
  credentials: Credentials,
): ReadonlyMap<string, Login> {
  if (netrc === undefined) return new Map()
  const logins = parseNetrc(textOf(netrc, credentials))
  if (logins.size > 0) return logins
  throw new MeshError(
    'MESH0203',
    `the secret ${netrc} has no line "machine HOST login USER password PASSWORD"`,
  )
}
