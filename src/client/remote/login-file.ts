/** The login file of a member without a daemon: signing key, certificate and node URL. Readable only by its owner. */
import { rm } from 'node:fs/promises'
import { homedir } from 'node:os'
import { isAbsolute, join } from 'node:path'
import * as z from 'zod'
import { openPrivateDirectory, readPrivate, writePrivate } from '../../io/fs/private-file.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { ROOTS_MAX } from '../../wire/trust/roots.ts'
import { SEED_BYTES } from '../../wire/core/signature.ts'
import { JoinResponse } from '../../wire/trust/handshake.ts'
import type { Context } from '../invocation/context.ts'

const FILE = 'login'

export const StoredLogin = z.object({
  v: z.literal(1),
  url: z.url({ protocol: /^https$/ }),
  /** Base URLs of all roots, if `url` is one of several roots. */
  roots: z
    .array(z.url({ protocol: /^https$/ }))
    .max(4 * ROOTS_MAX)
    .optional(),
  seed: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SEED_BYTES),
  certificate: JoinResponse.shape.certificate,
  successions: JoinResponse.shape.successions,
})
export type StoredLogin = z.infer<typeof StoredLogin>

/** Reads the login, if any. Throws MESH0104 if other users can read the file, or MESH0210 if it is corrupt. */
export async function readLogin(env: Context['env']): Promise<StoredLogin | undefined> {
  const bytes = readPrivate(loginPath(env))
  return bytes && decodeObject(StoredLogin, bytes, `the login in ${loginPath(env)}`)
}

export async function writeLogin(env: Context['env'], login: StoredLogin): Promise<void> {
  await openPrivateDirectory(directoryOf(env))
  await writePrivate(directoryOf(env), FILE, encodeObject(StoredLogin, login))
}

export async function removeLogin(env: Context['env']): Promise<void> {
  await rm(loginPath(env), { force: true })
}

export const loginPath = (env: Context['env']): string => join(directoryOf(env), FILE)

function directoryOf(env: Context['env']): string {
  const xdg = env['XDG_CONFIG_HOME']
  const config = xdg && isAbsolute(xdg) ? xdg : join(env['HOME'] || homedir(), '.config')
  // Use a subdirectory, because the daemon's configuration directory may be readable by other users.
  return join(config, 'mesh', 'private')
}
