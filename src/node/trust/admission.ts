/** Decides which peers are admitted without a mesh certificate. */
import type { Config } from '../config/config.ts'
import type { RemoteEnd } from '../links/handshake-encrypter.ts'
import { splitAddress } from '../links/links.ts'
import { isSameUser } from './same-user.ts'

/**
 * Admits peers listed in `--allow`, and the configured parents of a node that has not joined. Without `--allow`, admits
 * this user's local processes, which could use the node's socket anyway.
 */
export async function admitsWithoutCertificate(
  { allow, parents }: Pick<Config, 'allow' | 'parents'>,
  { peerId, address }: RemoteEnd,
  self: { readonly hasJoined: boolean; readonly uid: number },
): Promise<boolean> {
  if (allow === 'any') return true
  if (!self.hasJoined && parents.some((parent) => splitAddress(parent).peerId === peerId))
    return true
  return allow === 'loopback' ? isSameUser(address, self) : allow.includes(peerId)
}
