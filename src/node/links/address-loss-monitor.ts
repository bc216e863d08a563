/**
 * Closes connections whose local address has disappeared, as when a laptop changes networks or leaves a VPN. TCP alone
 * would take minutes to notice that they are dead.
 */
import { Socket } from 'node:net'
import { networkInterfaces } from 'node:os'
import type { MessageStream } from '@libp2p/interface'

/** Returns the current IP addresses of this machine's network interfaces. */
export const ownAddresses = (): readonly string[] =>
  Object.values(networkInterfaces()).flatMap((some = []) => some.map(({ address }) => address))

export class AddressLossMonitor {
  readonly #ownAddresses: () => readonly string[]
  /** The local address of each tracked connection. */
  readonly #connections = new Map<MessageStream, string>()

  constructor(deps: { readonly ownAddresses: () => readonly string[] }) {
    this.#ownAddresses = deps.ownAddresses
  }

  add(connection: MessageStream): void {
    const address = addressOf(connection)
    // Skip local addresses that come from a route rather than an interface, since their loss cannot be detected.
    if (address === undefined || !this.#ownAddresses().includes(address)) return
    this.#connections.set(connection, address)
    connection.addEventListener('close', () => this.#connections.delete(connection))
  }

  /** Aborts connections whose local address is gone. Call this periodically. */
  look(): void {
    if (this.#connections.size === 0) return
    const own = new Set(this.#ownAddresses())
    for (const [connection, address] of this.#connections)
      if (!own.has(address))
        connection.abort(new Error(`this machine does not have the address ${address} any more`))
  }
}

function addressOf(connection: MessageStream): string | undefined {
  if (!('socket' in connection) || !(connection.socket instanceof Socket)) return undefined
  return connection.socket.localAddress?.replace(/^::ffff:(?=\d+\.)/, '').replace(/%.*/, '')
}
