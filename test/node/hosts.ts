/** Hosts, channels and messages for the networking tests. */
import { pino } from 'pino'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { openLibp2pHost, type Host } from '../../src/node/links/libp2p-host.ts'
import { identityOf } from '../../src/node/process/identity.ts'
import { PeerAuthorizer } from '../../src/node/trust/peer-authorizer.ts'
import type { HelloMessage } from '../../src/wire/work/work-messages.ts'

export const PROTOCOL = '/mesh/test/1'
export const LOOPBACK = '/ip4/127.0.0.1/tcp/0'
export const never = new AbortController().signal

/** Starts a host whose key is derived from the number `identity`. */
export function host(
  identity: number,
  options: {
    readonly listen?: readonly string[]
    readonly admits?: (peerId: string) => boolean
    readonly isWelcome?: (peerId: string) => boolean
    readonly clock?: Clock
    readonly ownAddresses?: () => readonly string[]
  } = {},
): Promise<Host> {
  const log = pino({ level: 'silent' })
  const clock = options.clock ?? systemClock()
  const seed = new Uint8Array(32).fill(identity)
  const { admits = () => true } = options
  const greeter = new PeerAuthorizer(
    {
      clock,
      log,
      trustState: undefined,
      certificate: () => undefined,
      take: () => Promise.resolve(),
      admits: ({ peerId }) => admits(peerId),
    },
    {
      program: '0.7.0',
      name: `host-${identity}`,
      peerId: identityOf(seed).peerId,
      start: { id: 'b-1', place: '' },
    },
  )
  const { ownAddresses } = options
  return openLibp2pHost(
    { log, clock, ...(ownAddresses === undefined ? {} : { ownAddresses }) },
    {
      privateKeySeed: seed,
      listen: options.listen ?? [LOOPBACK],
      handshakeHandler: greeter,
      connectionsMax: 200,
      ...(options.isWelcome === undefined ? {} : { isWelcome: options.isWelcome }),
    },
  )
}

/** The first address without the peer id. */
export function bareAddress(of: Host): string {
  return (of.listenAddresses()[0] ?? '').replace(/\/p2p\/.*/, '')
}

export function hello(peerId: string, name: string): HelloMessage {
  return {
    type: 'hello',
    features: [],
    mesh: '0.7.0',
    protocols: [],
    record: { peerId, name, roles: ['worker'], addresses: [], http: null },
    boot: 'boot',
    epoch: 0,
  }
}

/** Runs the event loop until `check` is true. Relies on the test runner's timeout. */
export async function until(check: () => boolean): Promise<void> {
  while (!check())
    await new Promise<void>((resolve) => {
      setImmediate(resolve)
    })
}
