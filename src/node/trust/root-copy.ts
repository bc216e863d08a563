/**
 * Keeps two roots with one identity apart: each would answer some of the members. A root remembers where it listened
 * last, in `identity/addresses`. If a node with its key answers there, that is the machine from which its data directory
 * was copied: the root does not start, or reports the other one where that was started later.
 */
import { connect } from 'node:net'
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { readPrivateObject, writePrivate } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { text } from '../../wire/names.ts'
import { SEED_BYTES } from '../../wire/signature.ts'
import { WORK_PROTOCOL } from '../../wire/work-messages.ts'
import { parseListenAddress } from '../config/config-values.ts'
import type { OtherEnd } from '../links/greeting-noise.ts'
import { openHost } from '../links/libp2p-host.ts'

const FILE = 'addresses'
const ADDRESSES_MAX = 16
/** Of one address. A machine that was switched off for good does not answer at all. */
const ANSWER_MS = 1_000
/** How often it is looked whether the machine that the root was moved from runs again. */
const LOOK_MS = 60_000
const Addresses = z.array(text(512)).max(ADDRESSES_MAX)

interface Deps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
}

interface Self {
  /** The private directory of the node. */
  readonly identity: string
  readonly peerId: string
}

export class RootCopies {
  readonly #deps: Deps
  readonly #self: Self
  /** Where it listened before this start, as far as it does not do so now. */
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

  /** To be called before this node listens. Throws MESH0115 where another root with its key runs. */
  static async open(deps: Deps, self: Self): Promise<RootCopies> {
    const earlier = readPrivateObject(Addresses, join(self.identity, FILE), {
      holds: 'addresses of this root',
      without: 'the root then does not notice a copy of itself at this start',
    })
    const copies = new RootCopies(deps, self, earlier ?? [])
    const other = await copies.#look()
    if (other === undefined) return copies
    throw new MeshError('MESH0115', `a root with the identity of this one runs already: ${other}`, {
      where: other,
      hints: [
        'if this machine is to replace that one, stop that one for good first: systemctl disable --now mesh-node',
        'if this machine is to be another node, start it with an empty data directory: --data DIR',
      ],
    })
  }

  /** This node listens at these multiaddrs. */
  async keep(listen: readonly string[]): Promise<void> {
    const now = listen
      .slice(0, ADDRESSES_MAX)
      .map((address) => address.replace(/\/p2p\/[^/]+$/, ''))
    this.#earlier = this.#earlier.filter((address) => !now.includes(address))
    await writePrivate(this.#self.identity, FILE, encodeObject(Addresses, now))
  }

  /** At each heartbeat: the machine that this root was moved from may be started again. */
  async beat(): Promise<void> {
    const nowMs = this.#deps.clock.nowMs()
    if (this.#earlier.length === 0 || nowMs - this.#lookedAtMs < LOOK_MS) return
    this.#lookedAtMs = nowMs
    this.#other = await this.#look()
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
    for (const [at, address] of this.#earlier.entries())
      if (listening[at] === true && (await peerAt(this.#deps, address)) === this.#self.peerId)
        return address
    return undefined
  }
}

/** Costs a normal start nothing: only then is a connection of the mesh tried. */
function isListening(address: string): Promise<boolean> {
  const { host, port } = parseListenAddress(address) ?? {}
  if (host === undefined || port === undefined) return Promise.resolve(false)
  return new Promise((resolve) => {
    const socket = connect({ host, port, timeout: ANSWER_MS })
    const end = (is: boolean) => (): void => {
      socket.destroy()
      resolve(is)
    }
    socket.once('connect', end(true)).once('timeout', end(false)).once('error', end(false))
  })
}

/** Whose key the node at the address proves. It is dialled with another key than this node's and told nothing. */
async function peerAt({ clock, random, log }: Deps, address: string): Promise<string | undefined> {
  let found: string | undefined
  const refuse = (): never => {
    throw new MeshError('MESH0108', 'only the key was asked for')
  }
  await using host = await openHost(
    { clock, log },
    {
      privateKeySeed: new Uint8Array(random.bytes(SEED_BYTES)),
      listen: [],
      connectionsMax: 1,
      greeter: {
        greet({ peerId }: OtherEnd) {
          found = peerId
          return refuse()
        },
        heard: refuse,
        answer: async () => ({ type: 'refused', code: 'MESH0123', message: '', hints: [] }),
      },
    },
  )
  using limit = deadline(clock, ANSWER_MS, () => new MeshError('MESH0120', `${address}: no answer`))
  const options = { frameBytesMax: 1024, signal: limit.signal }
  await host.open({ addresses: [address] }, WORK_PROTOCOL, options).catch(() => undefined)
  return found
}
