/**
 * The node's identity: an Ed25519 key in `DIR/identity/key`, created on first start.
 *
 * The file holds only the 32-byte seed. Anyone who has it can impersonate the node, so only the file's owner may read
 * it. libp2p derives the same peer ID from the seed.
 */
import { existsSync } from 'node:fs'
import { copyFile, rename, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { SEED_BYTES, signerOfSeed, type Signer } from '../../wire/core/signature.ts'
import { openPrivateDirectory, readPrivate, writePrivate } from '../../io/fs/private-file.ts'

const KEY_FILE = 'key'
/** File with the replacement key during a key change. */
const NEXT_FILE = 'key.next'

export interface Identity {
  /** The 32-byte seed of the Ed25519 private key. */
  readonly seed: Uint8Array
  readonly signer: Signer
  readonly peerId: string
}

export const identityDirectory = (dataDirectory: string): string => join(dataDirectory, 'identity')

export const hasIdentity = (dataDirectory: string): boolean =>
  existsSync(join(identityDirectory(dataDirectory), KEY_FILE))

/**
 * Reads the identity in a data directory, or makes one. The caller holds the directory exclusively.
 * Throws MESH0104 for a key of the wrong length, or one that others may read.
 */
export async function openIdentity(
  deps: { readonly random: Random },
  options: { readonly directory: string },
): Promise<Identity> {
  return await openKey(deps, options, KEY_FILE)
}

/** Loads or creates the key that will replace the node's current key, without putting it to use yet. */
export const openReplacementIdentity = (
  deps: { readonly random: Random },
  options: { readonly directory: string },
): Promise<Identity> => openKey(deps, options, NEXT_FILE)

/** Atomically activates the replacement key, keeping a backup of the old key. */
export async function activateReplacementIdentity(
  directory: string,
  wallMs: number,
): Promise<void> {
  const path = join(identityDirectory(directory), KEY_FILE)
  await copyFile(path, `${path}.until-${wallMs}`)
  await rename(join(identityDirectory(directory), NEXT_FILE), path)
}

/** Gives the node the key that the roots of a mesh share. */
export async function writeIdentity(data: string, seed: Uint8Array): Promise<void> {
  await openPrivateDirectory(identityDirectory(data))
  await writePrivate(identityDirectory(data), KEY_FILE, seed)
}

export const dropReplacementIdentity = (directory: string): Promise<void> =>
  rm(join(identityDirectory(directory), NEXT_FILE), { force: true })

async function openKey(
  deps: { readonly random: Random },
  options: { readonly directory: string },
  file: string,
): Promise<Identity> {
  const directory = identityDirectory(options.directory)
  await openPrivateDirectory(directory)
  const seed = await readSeed(join(directory, file))
  return identityOf(seed ?? (await makeSeed(deps.random, directory, file)))
}

export function identityOf(seed: Uint8Array): Identity {
  const signer = signerOfSeed(seed)
  return { seed, signer, peerId: signer.peerId }
}

/** Reads a key's seed, or returns undefined if the file does not exist. */
async function readSeed(path: string): Promise<Uint8Array | undefined> {
  const seed = readPrivate(path)
  if (seed !== undefined && seed.byteLength !== SEED_BYTES)
    throw new MeshError(
      'MESH0104',
      `the key of this node has ${seed.byteLength} bytes instead of ${SEED_BYTES}`,
      {
        where: path,
        hints: [
          'restore it from a backup',
          'or remove it: the node then gets a new key, and is unknown to the nodes that admitted the old one',
        ],
      },
    )
  return seed === undefined ? undefined : new Uint8Array(seed)
}

/** Returns the peer ID of the key in the directory `identity`, or undefined if there is no key. */
export async function readPeerId(identity: string): Promise<string | undefined> {
  const seed = await readSeed(join(identity, KEY_FILE))
  return seed === undefined ? undefined : identityOf(seed).peerId
}

async function makeSeed(random: Random, directory: string, file: string): Promise<Uint8Array> {
  const seed = new Uint8Array(random.bytes(SEED_BYTES))
  await writePrivate(directory, file, seed)
  return seed
}
