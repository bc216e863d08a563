/**
 * Finds the leader of a mesh with several roots. Only the leader listens for nodes, so a member can cheaply probe the
 * other roots' ports twice a second, instead of waiting for its connection to a dead leader to time out.
 */
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import type { BackgroundTask, BackgroundTasks } from '../../../base/background-tasks.ts'
import { sleep, type Clock } from '../../../base/clock.ts'
import { readPrivateObject, writePrivate } from '../../../io/fs/private-file.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import { PeerId } from '../../../wire/core/names.ts'
import { RootList } from '../../../wire/trust/roots.ts'
import { multiaddrOf } from '../../../wire/trust/join-token.ts'
import { splitAddress } from '../../links/links.ts'
import type { PeerLink } from '../../links/peer-link.ts'

const FILE = 'roots'
const CONNECTED_MS = 500
const SEARCHING_MS = 100
/** Time without a root after which probing slows down. */
const EAGER_MS = 30_000
/** Delay after a handshake with a root that listens but is not the leader, such as a paused process. */
const HANDSHAKE_GAP_MS = 2_000
const RETRY = { firstMs: CONNECTED_MS, maxMs: HANDSHAKE_GAP_MS }

const Known = RootList.extend({
  peerId: PeerId,
  /** The configured parent address from which the list of roots was learned. */
  parent: z.string(),
})
type Known = z.infer<typeof Known>

interface FinderDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly isListening: (address: string) => Promise<boolean>
  /** Returns the term of the root at this address; undefined if none responds. */
  readonly termAt: (address: string, peerId: string) => Promise<number | undefined>
  /** Drops all connections to a peer without a graceful close. */
  readonly cut: (peerId: string) => void
}

interface Place {
  readonly name: string
  readonly address: string
}

type Link = Pick<PeerLink, 'close' | 'peerId'>

interface Uplinked {
  link(): Link | undefined
  /** Aborts the current dial and redials immediately. */
  redial(): void
}

export class RootFinder implements Disposable {
  readonly #deps: FinderDeps
  readonly #directory: string
  #known: Known | undefined
  #uplink: Uplinked | undefined
  #watches: readonly BackgroundTask[] = []
  /** The presumed leader's address and its reported term, or 0 if not queried. */
  #found: { readonly address: string; readonly term: number } | undefined
  #dialled = ''
  /** The link on which the list of roots arrived. Undefined if the uplink had not yet begun to use that link. */
  #teller: Link | undefined
  /** Whether this process has received a list, and does not merely have the one from the disk. */
  #isTold = false
  #linkedAtMs: number

  /** Loads the known roots from the node's private `directory`. Throws MESH0104 and MESH0109. */
  constructor(deps: FinderDeps, directory: string) {
    this.#deps = deps
    this.#directory = directory
    this.#linkedAtMs = deps.clock.nowMs()
    this.#known = readPrivateObject(Known, join(directory, FILE), {
      holds: 'the addresses of the roots',
      without: 'the node learns them again from the leader',
    })
  }

  get knowsSeveralRoots(): boolean {
    return (this.#known?.roots.length ?? 0) > 1
  }

  start(uplink: Uplinked): void {
    this.#uplink = uplink
    this.#watchAll()
  }

  addressFor(parent: string): string {
    this.#dialled = parent
    const known = this.#known
    const isOfRoot = parent === known?.parent || splitAddress(parent).peerId === known?.peerId
    return known !== undefined && isOfRoot && this.#found !== undefined
      ? `${this.#found.address}/p2p/${known.peerId}`
      : parent
  }

  /** Stores the list of roots received from the current parent. */
  take(list: RootList, peerId: string): void {
    const known = { ...list, peerId, parent: this.#dialled }
    const essenceOf = (one: Known | undefined): string => JSON.stringify([one?.roots, one?.peerId])
    const isNew = essenceOf(known) !== essenceOf(this.#known)
    this.#known = known
    this.#isTold = true
    this.#teller = this.#uplink?.link()
    this.#watchAll()
    if (isNew)
      this.#deps.tasks.run('root-list-save', () =>
        writePrivate(this.#directory, FILE, encodeObject(Known, known)),
      )
  }

  #watchAll(): void {
    for (const watch of this.#watches) watch.stop()
    const known = this.#known
    if (known === undefined) return
    this.#watches = known.roots.flatMap(({ name, places }) =>
      places
        .flatMap(multiaddrOf)
        .map((address) =>
          this.#deps.tasks.start(
            'leader-search',
            (signal) => this.#probe(known, { name, address }, signal),
            { backoff: RETRY },
          ),
        ),
    )
  }

  /** Returns the delay until the next probe. */
  async #probe(known: Known, { name, address }: Place, signal: AbortSignal): Promise<number> {
    const { clock, isListening } = this.#deps
    const link = this.#uplink?.link()
    if (link !== undefined) this.#linkedAtMs = clock.nowMs()
    if (this.#isTold && link?.peerId === known.peerId) this.#teller ??= link
    const isRival = link !== undefined && link === this.#teller && name !== known.leader
    const isOpen = (link === undefined || isRival) && (await isListening(address))
    signal.throwIfAborted()
    if (link !== this.#uplink?.link()) return 0
    if (!isOpen) {
      if (link === undefined && this.#found?.address === address) this.#found = undefined
    } else if (link === undefined && this.#found === undefined) {
      this.#found = { address, term: 0 }
      this.#uplink?.redial()
    } else if (link !== undefined || this.#found?.address !== address)
      await this.#challenge(known, { name, address }, signal)
    const isSearching = link === undefined && !isOpen && clock.nowMs() - this.#linkedAtMs < EAGER_MS
    return isSearching ? SEARCHING_MS : CONNECTED_MS
  }

  /** Switches to this root if it reports a later term. An open port is not enough: a paused root has one too. */
  async #challenge(known: Known, { name, address }: Place, signal: AbortSignal): Promise<void> {
    const { clock, log, termAt, cut } = this.#deps
    const link = this.#uplink?.link()
    const term = await termAt(address, known.peerId)
    signal.throwIfAborted()
    // Back off only for a root that is not merely starting up: a starting root will respond in a moment.
    if (link !== this.#uplink?.link() || (link === undefined && term === undefined)) return
    if (term === undefined || term <= (link === undefined ? (this.#found?.term ?? 0) : known.term))
      return sleep(clock, HANDSHAKE_GAP_MS, signal)
    log.info({ root: name }, 'another root leads now')
    this.#found = { address, term }
    cut(known.peerId)
    link?.close(`${name} leads now`)
    this.#uplink?.redial()
  }

  [Symbol.dispose](): void {
    for (const watch of this.#watches) watch.stop()
  }
}
