/** The mesh's CA key, which signs certificates. The root creates it in `identity/authority` on first start. */
import { copyFile } from 'node:fs/promises'
import { join } from 'node:path'
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { PeerId } from '../../wire/core/names.ts'
import { SEED_BYTES, signerOfSeed, type Signer } from '../../wire/core/signature.ts'
import { shortId } from '../../wire/trust/short-id.ts'
import { signCaStatement, CaStatementBytes } from '../../wire/trust/trust-fact.ts'
import { openPrivateDirectory, readPrivate, writePrivate } from '../../io/fs/private-file.ts'

const FILE = 'authority'
const SUCCESSIONS_MAX = 64
const ARMOUR = 'mesh-authority-1:'

const AuthorityFile = z.object({
  v: z.literal(1),
  /** The mesh ID, which is the ID of the first CA key. */
  mesh: PeerId,
  seed: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SEED_BYTES),
  /** The signed chain of rotations from the first CA key to this one. */
  successions: z.array(CaStatementBytes).max(SUCCESSIONS_MAX),
})
type AuthorityFile = z.infer<typeof AuthorityFile>

export interface AuthorityKey {
  readonly mesh: string
  readonly signer: Signer
  readonly successions: readonly Uint8Array<ArrayBuffer>[]
}

/** Reads the CA key from the identity `directory`, or returns undefined if there is none. Throws MESH0104. */
export async function readAuthority(directory: string): Promise<AuthorityKey | undefined> {
  const file = await readFile(directory)
  return file === undefined ? undefined : keyOf(file)
}

export async function makeAuthority(
  deps: { readonly random: Random },
  directory: string,
): Promise<AuthorityKey> {
  const seed = new Uint8Array(deps.random.bytes(SEED_BYTES))
  const file: AuthorityFile = { v: 1, mesh: signerOfSeed(seed).peerId, seed, successions: [] }
  await write(directory, file)
  return keyOf(file)
}

/**
 * Replaces the CA key with a new one, endorsed by the old key. The old key's certificates stay valid for `overlapMs`.
 * Throws MESH0601 if there is no key.
 */
export async function rotateAuthority(
  deps: { readonly random: Random },
  directory: string,
  { wallMs, overlapMs }: { readonly wallMs: number; readonly overlapMs: number },
): Promise<AuthorityKey> {
  const file = await readFile(directory)
  if (file === undefined) throw noAuthority(directory)
  if (file.successions.length >= SUCCESSIONS_MAX)
    throw new MeshError('MESH0211', `this mesh has had ${SUCCESSIONS_MAX} CA keys already`)
  const { signer } = keyOf(file)
  const seed = new Uint8Array(deps.random.bytes(SEED_BYTES))
  const succession = signCaStatement(
    {
      type: 'succession',
      v: 1,
      mesh: file.mesh,
      issuer: signer.peerId,
      atWallMs: wallMs,
      next: signerOfSeed(seed).peerId,
      untilWallMs: wallMs + overlapMs,
    },
    signer,
  )
  const next = { ...file, seed, successions: [...file.successions, succession] }
  await write(directory, next)
  return keyOf(next)
}

/** Encodes the CA key and its rotation chain as one line of text, for backup. Throws MESH0601. */
export async function exportAuthority(directory: string): Promise<string> {
  const file = await readFile(directory)
  if (file === undefined) throw noAuthority(directory)
  return ARMOUR + Buffer.from(encodeObject(AuthorityFile, file)).toString('base64')
}

/**
 * Imports the output of `exportAuthority`. Calls `leave` before replacing another mesh's key; it may throw to refuse.
 * Throws MESH0210 for bad input, and MESH0604 if a newer key of this mesh is installed.
 */
export async function importAuthority(
  directory: string,
  armoured: string,
  leave: () => Promise<void>,
): Promise<AuthorityKey> {
  const text = armoured.replaceAll(/\s/g, '')
  if (!text.startsWith(ARMOUR))
    throw new MeshError('MESH0210', `an exported CA key begins with ${ARMOUR}`)
  const bytes = Buffer.from(text.slice(ARMOUR.length), 'base64')
  const file = decodeObject(AuthorityFile, bytes, 'the exported authority')
  await openPrivateDirectory(directory)
  await makeWay(join(directory, FILE), file, leave)
  await write(directory, file)
  return keyOf(file)
}

/**
 * Guards the CA key file, which may be the only copy, before an overwrite. A key of the same mesh may only be replaced
 * by a later rotation of it. Another mesh's key or a corrupt file is backed up.
 */
async function makeWay(
  path: string,
  next: AuthorityFile,
  leave: () => Promise<void>,
): Promise<void> {
  const bytes = readPrivate(path)
  if (bytes === undefined) return
  let there: AuthorityFile
  try {
    there = decodeObject(AuthorityFile, bytes, 'the authority of this mesh')
  } catch (error) {
    if (!hasCode(error, 'MESH0210')) throw error
    await copyFile(path, `${path}.damaged`)
    return
  }
  if (there.mesh !== next.mesh) {
    await leave()
    await copyFile(path, `${path}.${shortId(there.mesh)}`)
    return
  }
  if (follows(next, there)) return
  throw new MeshError('MESH0604', 'the CA key was replaced after this was exported', {
    where: path,
    hints: ['the key that signs now is there: mesh-node authority export'],
  })
}

const follows = (later: AuthorityFile, earlier: AuthorityFile): boolean =>
  later.mesh === earlier.mesh &&
  earlier.successions.every(
    (succession, at) => Buffer.compare(succession, later.successions[at] ?? new Uint8Array()) === 0,
  )

/** Returns whether the key file `later` descends from `earlier` by rotation. */
export const isNewerCaKey = (later: Uint8Array, earlier: Uint8Array): boolean =>
  follows(
    decodeObject(AuthorityFile, later, 'the CA key'),
    decodeObject(AuthorityFile, earlier, 'the CA key'),
  )

function keyOf({ mesh, seed, successions }: AuthorityFile): AuthorityKey {
  return { mesh, signer: signerOfSeed(seed), successions }
}

async function readFile(directory: string): Promise<AuthorityFile | undefined> {
  const path = join(directory, FILE)
  const bytes = readPrivate(path)
  if (bytes === undefined) return undefined
  try {
    return decodeObject(AuthorityFile, bytes, 'the authority of this mesh')
  } catch (error) {
    throw new MeshError('MESH0104', 'the CA key of this mesh is damaged', {
      where: path,
      cause: error,
      hints: ['restore it: mesh-node authority import < FILE'],
    })
  }
}

const write = (directory: string, file: AuthorityFile): Promise<void> =>
  writePrivate(directory, FILE, encodeObject(AuthorityFile, file))

/** Returns the error for a root whose CA key has been superseded, e.g. after a restore from backup. */
export const outdatedCaKeyError = (): MeshError =>
  new MeshError(
    'MESH0604',
    'the key of this root was replaced by a newer one, which it does not have, so it cannot revoke members or rotate the key',
    { hints: ['give it the key that was exported last: mesh-node authority import < FILE'] },
  )

function noAuthority(directory: string): MeshError {
  return new MeshError('MESH0601', 'this node has no CA key: it is not the root of a mesh', {
    where: join(directory, FILE),
  })
}
