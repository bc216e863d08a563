/**
 * Detects a second root with the same identity, which would split the members. A root records its listen addresses in
 * `identity/addresses`. If a node with its key responds there, the data directory was copied from that machine: this
 * root refuses to start, or reports a problem if the other root starts later.
 */
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { readPrivateObject, writePrivate } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { text } from '../../wire/core/names.ts'
import { SEED_BYTES } from '../../wire/core/signature.ts'
import { isListening, probeHandshake } from '../links/probe.ts'

const FILE = 'addresses'
const ADDRESSES_MAX = 16
const ANSWER_MS = 1_000
/** Interval for checking whether the root's previous machine is running again. */
const LOOK_MS = 60_000
const Addresses = z.array(text(512)).max(ADDRESSES_MAX)

interface Deps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
}

interface Self {
  readonly identity: string
  readonly peerId: string
}

export class DuplicateRootDetector {
  readonly #deps: Deps
  readonly #self: Self
  /** Addresses from the previous start that this root no longer listens on. */
  #earlier: readonly string[]
  /** Where another root with this identity was found last. */
  #other: string | undefined
  #lookedAtMs: number

  private constructor(deps: Deps, self: Self, earlier: readonly string[]) {
    this.#deps = deps
    this.#self = self
    this.#earlier = earlier
    this.#lookedAtMs = deps.clock.nowMs()
  }

  /** Checks for a duplicate root and throws MESH0115 if one is running. Call this before the node listens. */
  static async open(deps: Deps, self: Self): Promise<DuplicateRootDetector> {
    const earlier = readPrivateObject(Addresses, join(self.identity, FILE), {
      holds: 'addresses of this root',
      without: 'the root then does not notice a copy of itself at this start',
    })
    const duplicateDetector = new DuplicateRootDetector(deps, self, earlier ?? [])
    const other = await duplicateDetector.#look()
    if (other === undefined) return duplicateDetector
    throw new MeshError('MESH0115', `a root with the identity of this one runs already: ${other}`, {
      where: other,
      hints: [
        'if this machine is to replace that one, stop that one for good first: systemctl disable --now mesh-node',
        'if this machine is to be another node, start it with an empty data directory: --data DIR',
      ],
    })
  }

  /** Records this root's current listen addresses. */
  async keep(listen: readonly string[]): Promise<void> {
    const now = listen
      .slice(0, ADDRESSES_MAX)
      .map((address) => address.replace(/\/p2p\/[^/]+$/, ''))
    this.#earlier = this.#earlier.filter((address) => !now.includes(address))
    await writePrivate(this.#self.identity, FILE, encodeObject(Addresses, now))
  }

  /** Checks again for a duplicate root, at most once a minute. Call on each heartbeat. */
  async beat(): Promise<void> {
    const nowMs = this.#deps.clock.nowMs()
    if (this.#earlier.length === 0 || nowMs - this.#lookedAtMs < LOOK_MS) return
    this.#other = await this.#look()
    this.#lookedAtMs = nowMs
  }

  problems(): string[] {
    return this.#other === undefined
      ? []
      : [
          `another root with the identity of this one runs at ${this.#other}, and each answers some of the members: stop that one for good, or this one`,
        ]
  }

  async #look(): Promise<string | undefined> {
    const listening = await Promise.all(this.#earlier.map(isListening))
    for (const address of this.#earlier.filter((_, at) => listening[at])) {
      // Probe with a throwaway key, and send no handshake.
      const seed = new Uint8Array(this.#deps.random.bytes(SEED_BYTES))
      const { peerId } = await probeHandshake(this.#deps, address, { seed, limitMs: ANSWER_MS })
      if (peerId === this.#self.peerId) return address
    }
    return undefined
  }
}
