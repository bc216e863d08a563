/** Prepares the worker's proxies, mirrors and CA certificates for a fixed-output builder that asks for them. */
import { chmod, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { Attributes } from '../../nix/derivations/attributes.ts'
import { fixedOutput } from '../../nix/derivations/derivation-hash.ts'
import type { NixDerivation } from '../../nix/derivations/derivation-text.ts'
import { CA_FILE_VARIABLES } from '../../nix/builds/download-variables.ts'

const CERTIFICATE = /-----BEGIN ((?:TRUSTED )?CERTIFICATE)-----[A-Za-z0-9+/=\s]+-----END \1-----/g

type Variables = Readonly<Record<string, string>>

export interface ImpureSettings {
  readonly env: Variables
  /** The files that `env` names: their paths on the host and in the sandbox. */
  readonly certificates: readonly { readonly from: string; readonly at: string }[]
}

/** Writes the certificates to the attempt's `directory`. Throws MESH0505 if the worker's own file is unusable. */
export async function impureSettingsFor(
  derivation: NixDerivation,
  node: { readonly proxies?: Variables; readonly downloadVariables?: Variables },
  directory: string,
): Promise<ImpureSettings> {
  if (fixedOutput(derivation) === undefined) return { env: {}, certificates: [] }
  const env = { ...node.proxies, ...node.downloadVariables }
  const asked = new Attributes(derivation).wordsOf('impureEnvVars') ?? []
  const certificates = []
  for (const name of CA_FILE_VARIABLES) {
    const path = env[name]
    if (path === undefined || !asked.includes(name)) continue
    const file = { from: join(directory, `${name}.crt`), at: `/etc/ssl/${name}.crt` }
    await writeFile(file.from, await certificatesIn(path, name))
    await chmod(file.from, 0o644)
    env[name] = file.at
    certificates.push(file)
  }
  return { env, certificates }
}

/** Returns only the certificates, since such a file may also hold a private key. */
async function certificatesIn(path: string, variable: string): Promise<string> {
  const unusable = (why: string): MeshError =>
    new MeshError('MESH0505', `this worker's ${variable} names ${path}, which ${why}`)
  const text = await readFile(path, 'latin1').catch((error: unknown) => {
    throw unusable(`cannot be read: ${messageOf(error)}`)
  })
  const found = text.match(CERTIFICATE)
  if (found === null) throw unusable('has no certificate in PEM format')
  return `${found.join('\n')}\n`
}
