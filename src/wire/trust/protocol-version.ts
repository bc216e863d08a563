/** Decides which versions of mesh work together: each release works with the one before it. Pure. */
import { MeshError } from '../../base/errors.ts'

/** Each release raises `max` by one, and has the `max` of the release before it as its `min`. */
export const PROTOCOL_VERSIONS = { min: 2, max: 3 } as const

export interface VersionedPeer {
  readonly name: string
  /** The version of its program, such as `0.8.0`. */
  readonly program: string
  readonly versions: { readonly min: number; readonly max: number }
}

/** The first version whose newest protocol is `PROTOCOL_VERSIONS.min`. */
export const OLDEST_PROGRAM = '0.8.0'

/** Judges a node by its version alone, since a relay does not report the protocols of the nodes below it. */
export const isOutdatedProgram = (program: string): boolean =>
  Number.parseInt(program) >= 0 &&
  program.localeCompare(OLDEST_PROGRAM, 'en', { numeric: true }) < 0

export const UPGRADE_STEP =
  'a version works only with the one before it, so go by way of each release, or stop the mesh and upgrade all nodes'

/** Throws MESH0121, with both versions, unless `peer` works with this program. */
export function checkProtocol(peer: VersionedPeer, own: Omit<VersionedPeer, 'versions'>): void {
  const isOlder = peer.versions.max < PROTOCOL_VERSIONS.min
  if (!isOlder && peer.versions.min <= PROTOCOL_VERSIONS.max) return
  const [older, newer] = isOlder ? [peer, own] : [own, peer]
  throw new MeshError('MESH0121', tooOldText(older, newer), { hints: [UPGRADE_STEP] })
}

export const tooOldText = (
  older: Omit<VersionedPeer, 'versions'>,
  newer: Omit<VersionedPeer, 'versions'>,
): string =>
  `${older.name} has mesh ${older.program}, which is too old for mesh ${newer.program} on ${newer.name}: upgrade ${older.name}`

/** Returns the User-Agent of `mesh`, since a client of a socket makes no handshake. */
export const userAgentOf = (program: string): string =>
  `mesh/${program} (protocol ${PROTOCOL_VERSIONS.min}-${PROTOCOL_VERSIONS.max})`

/** The inverse of `userAgentOf`. Returns undefined for any other client. */
export function parseUserAgent(text = ''): Omit<VersionedPeer, 'name'> | undefined {
  const [, program, min, max] = /^mesh\/(\S{1,64}) \(protocol (\d+)-(\d+)\)$/.exec(text) ?? []
  return program === undefined
    ? undefined
    : { program, versions: { min: Number(min), max: Number(max) } }
}
