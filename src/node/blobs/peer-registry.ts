/** Keeps the newest self-signed record of each peer, without the addresses that are unusable from this machine. */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { isSelfSigned, type PeerRecord } from '../../wire/trust/peer-record.ts'
import { isLoopback } from '../config/config-values.ts'

const PEERS_MAX = 10_000
/** Maximum number of peers remembered to suppress repeated warnings. */
const WARNED_MAX = 1_000

interface KnownPeer {
  readonly signed: PeerRecord
  readonly usable: PeerRecord
  /**
   * Whether the sequence number was ahead of the clock on arrival. A node numbers its records from its clock or from
   * the last number on its disk, whichever is higher, so after a restore from backup it may use a lower number.
   */
  readonly isAhead: boolean
}

export class PeerRegistry {
  readonly #clock: Clock
  readonly #log: Logger
  readonly #loopback: string
  readonly #knownPeers = new BoundedMap<string, KnownPeer>(PEERS_MAX)
  readonly #warned = new Set<string>()

  constructor(
    deps: { readonly clock: Clock; readonly log: Logger },
    own: { readonly loopback: string },
  ) {
    this.#clock = deps.clock
    this.#log = deps.log
    this.#loopback = own.loopback
  }

  /** Returns the peer's record with only the addresses usable from here, or undefined if no signed record is known. */
  find(record: PeerRecord): PeerRecord | undefined {
    const known = this.#knownPeers.get(record.peerId)
    // With the same signature as the cached record, return the cached one: the given fields are unverified.
    if (known !== undefined && hasSameSignature(known.signed, record)) return this.#keep(known)
    if (!isSelfSigned(record)) {
      this.#warn(record)
      return known?.usable
    }
    if (known?.isAhead === false && seqOf(known.signed) >= seqOf(record)) return this.#keep(known)
    const isAhead = seqOf(record) > this.#clock.wallMs()
    return this.#keep({ signed: record, usable: usableOf(record, this.#loopback), isAhead })
  }

  #keep(knownPeer: KnownPeer): PeerRecord {
    const { peerId } = knownPeer.signed
    this.#knownPeers.setNewest(peerId, knownPeer)
    return knownPeer.usable
  }

  #warn({ peerId, name }: PeerRecord): void {
    if (this.#warned.has(peerId)) return
    if (this.#warned.size >= WARNED_MAX) this.#warned.clear()
    this.#warned.add(peerId)
    this.#log.warn({ peer: peerId, node: name }, 'record that its node did not sign was not used')
  }
}

const seqOf = (record: PeerRecord): number => record.proof?.seq ?? -1

function hasSameSignature(one: PeerRecord, other: PeerRecord): boolean {
  const [a, b] = [one.proof?.signature, other.proof?.signature]
  return a !== undefined && b !== undefined && Buffer.compare(a, b) === 0
}

/** Removes a remote peer's loopback addresses, which would connect to this machine instead. */
function usableOf(record: PeerRecord, loopback: string): PeerRecord {
  const isNear = record.loopback === loopback
  const { addresses, http } = record
  return {
    ...record,
    addresses: isNear
      ? addresses
      : addresses.filter((address) => !isLoopback(address.split('/')[2] ?? '')),
    http: http !== null && isUsable(http, record.tls, isNear) ? http : null,
  }
}

/** Allows plain HTTP only on this machine, and HTTPS only if the peer's certificate is known. */
function isUsable(http: string, tls: Digest | undefined, isNear: boolean): boolean {
  if (!URL.canParse(http)) return false
  const { protocol, hostname } = new URL(http)
  if (isLoopback(hostname.replace(/^\[|\]$/g, ''))) return isNear
  return protocol === 'https:' && tls !== undefined
}
