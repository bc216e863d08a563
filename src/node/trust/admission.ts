/** Decides which peers are admitted without a mesh certificate. */
import type { Config } from '../config/config.ts'
import type { RemoteEnd } from '../links/handshake-encrypter.ts'
import { splitAddress } from '../links/links.ts'
import { isOwnUser } from './local-peer.ts'

/**
 * Admits peers listed in `--allow`, and the configured parents of a node that has not joined. Without `--allow`, admits
 * this user's local processes, which could use the node's socket anyway.
 */
export async function admitsWithoutCertificate(
  { allow, parents }: Pick<Config, 'allow' | 'parents'>,
  { peerId, socket }: RemoteEnd,
  self: { readonly hasJoined: boolean },
): Promise<boolean> {
  if (allow === 'any') return true
  if (!self.hasJoined && parents.some((parent) => splitAddress(parent).peerId === peerId))
    return true
  return allow === 'loopback' ? socket !== undefined && isOwnUser(socket) : allow.includes(peerId)
}
