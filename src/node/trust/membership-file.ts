/** `identity/membership`: the certificate and root addresses that a node received on joining. The root has none. */
import { rename } from 'node:fs/promises'
import { join } from 'node:path'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { PeerId, text } from '../../wire/core/names.ts'
import { CertificateBytes, verifyCertificateSignature } from '../../wire/trust/certificate.ts'
import { CaStatementBytes } from '../../wire/trust/trust-fact.ts'
import { readPrivate, writePrivate } from '../../io/fs/private-file.ts'
import { readPeerId } from '../process/identity.ts'

const FILE = 'membership'
/** Membership for a replacement key. It takes effect once the node switches to that key. */
const NEXT_FILE = 'membership.next'

export const Membership = z.object({
  v: z.literal(1),
  mesh: PeerId,
  certificate: CertificateBytes,
  successions: z.array(CaStatementBytes).max(64),
  /** The root's multiaddrs at the time of joining, including its peer ID. */
  parents: z.array(text(512)).max(16),
  /** Set if the node joined a root on the network. Absent up to version 0.2, so that an upgrade opens no port. */
  isOnNetwork: z.boolean().optional(),
})
export type Membership = z.infer<typeof Membership>

/** Reads the membership from the identity `directory`; undefined if the node has not joined. Throws MESH0104. */
export async function readMembership(directory: string): Promise<Membership | undefined> {
  const next = await readFile(directory, NEXT_FILE)
  const isNow =
    next !== undefined &&
    verifyCertificateSignature(next.certificate).holder === (await readPeerId(directory))
  if (!isNow) return await readFile(directory, FILE)
  await rename(join(directory, NEXT_FILE), join(directory, FILE))
  return next
}

async function readFile(directory: string, file: string): Promise<Membership | undefined> {
  const path = join(directory, file)
  const bytes = readPrivate(path)
  if (bytes === undefined) return undefined
  try {
    return decodeObject(Membership, bytes, 'the membership of this node')
  } catch (error) {
    throw new MeshError('MESH0104', 'what this node was given when it joined is damaged', {
      where: path,
      cause: error,
      hints: ['join again: mesh-node join --force TOKEN'],
    })
  }
}

/** Stores the membership for a key that the node is about to switch to. */
export const writePendingMembership = (directory: string, membership: Membership): Promise<void> =>
  writePrivate(directory, NEXT_FILE, encodeObject(Membership, membership))

export const writeMembership = (directory: string, membership: Membership): Promise<void> =>
  writePrivate(directory, FILE, encodeObject(Membership, membership))
