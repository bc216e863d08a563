/** Shortens connection errors for messages that already name the address. */
import { messageOf } from './errors.ts'

/** Returns a connection error's message without addresses that `place` already contains. */
export function connectErrorText(error: unknown, place: string): string {
  // libp2p prefixes the address, which the socket error repeats at its end.
  return messageOf(error)
    .replaceAll(/connection error \S+: /g, '')
    // When there is no route, Node appends the local endpoint, which has no address yet.
    .replaceAll(/ - Local \(\S*\)/g, '')
    .replaceAll(/(?<=\bE[A-Z]+) (\S+):(\d+)/g, (whole, host: string, port: string) =>
      place.includes(host) && place.includes(port) ? '' : whole,
    )
}

/** Strips a leading `address: ` from a message, also if the address lacks its `/p2p/` suffix. */
export function withoutAddress(message: string, address: string): string {
  const end = message.indexOf(': ')
  return end > 0 && address.startsWith(message.slice(0, end)) ? message.slice(end + 2) : message
}
