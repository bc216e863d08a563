/** The roots of a mesh, as its API and its members see them. See wire/trust/roots.ts. */
import { MeshError } from '../../../base/errors.ts'
import { deadline, type Clock } from '../../../base/clock.ts'
import { encodeObject } from '../../../wire/codec/cbor.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { RootList, RootsView, StandbyRootCredentials } from '../../../wire/trust/roots.ts'
import { NodeRpcCall, CallStatus } from '../../../wire/work/work-messages.ts'
import { parseListenAddress } from '../../config/config-values.ts'
import type { PeerLink } from '../../links/peer-link.ts'
import type { RootSettings } from '../../trust/mesh-settings.ts'
import type { MembershipServices } from '../../trust/open-members.ts'

const TELL_MS = 10_000
const FLUSH_MS = 1_000

/** State of an etcd-backed root, as used for its metrics and its readiness check. */
export interface RootsHealth {
  readonly states: readonly RootsView['roots'][number]['state'][]
  readonly isLeader: boolean
  /** The error, if any, that currently prevents this root from using etcd. */
  readonly problem: string | undefined
  readonly repairCount: number
  readonly isCompactionRefused: boolean
}

/** The group of roots that share their state in etcd and elect a leader. */
export interface RootCluster {
  /** The credentials that a new standby root receives in exchange for its join token. */
  readonly standby: StandbyRootCredentials
  /** Returns the current roots; the same object until the list changes. */
  list(): RootList
  /** Waits briefly until `list` has the roots that have started by now. */
  refresh(): Promise<void>
  view(): RootsView
  /** Whether this standby has reported that it has neither blobs nor pins. */
  isEmptyStandby(name: string): boolean
  health(): RootsHealth
  settings(): readonly RootSettings[]
  /** Transfers leadership to the named root. The response still shows the old leader. */
  move(name: string): Promise<RootsView>
  remove(name: string): Promise<RootsView>
}

type Engine = Pick<RootCluster, 'view' | 'isEmptyStandby' | 'move' | 'remove'>

export interface RootsApi extends Engine {
  settings(): RootsView['settings']
  /** Confirms a restore from backup. Throws MESH0120 on a non-root node, and MESH0604. */
  confirmRestore(): Promise<RootsView>
}

export function rootsApiOf(
  engine: Engine,
  {
    members,
    onResumed,
    beforeMove,
  }: {
    readonly members: MembershipServices
    readonly beforeMove?: () => Promise<void>
    readonly onResumed: () => Promise<void>
  },
): RootsApi {
  const { restoration } = members.trust
  const view = (): RootsView => {
    const { problems, ...rest } = engine.view()
    // Add membership warnings only on a root; other nodes report them in their own status.
    return { ...rest, problems: [...problems, ...(restoration ? members.warnings() : [])] }
  }
  return {
    view,
    async move(name) {
      await beforeMove?.()
      return engine.move(name)
    },
    isEmptyStandby: (name) => engine.isEmptyStandby(name),
    remove: (name) => engine.remove(name),
    settings: () => members.settings?.values,
    async confirmRestore() {
      if (restoration === undefined)
        throw new MeshError('MESH0120', 'a restore is confirmed at the root, which is unreachable')
      await restoration.confirm()
      await onResumed()
      return view()
    },
  }
}

export function singleRootCluster(self: () => PeerRecord, version: string): Engine {
  const refuse = async (): Promise<never> => {
    throw new MeshError('MESH0604', 'this mesh has one root', {
      hints: ['for several, start it with --etcd URL'],
    })
  }
  return {
    view() {
      const places = self().addresses.flatMap((address) => parseListenAddress(address) ?? [])
      const addresses = places.map(
        ({ host, port }) => `${host.includes(':') ? `[${host}]` : host}:${port}`,
      )
      return {
        engine: 'level',
        roots: [{ name: self().name, state: 'leader', addresses, version }],
        problems: [],
      }
    },
    isEmptyStandby: () => false,
    move: refuse,
    remove: refuse,
  }
}

/** Sends the list of roots to the leader's children when they connect and when it changes. */
export class RootListBroadcaster {
  readonly #clock: Clock
  readonly #roots: Pick<RootCluster, 'list'>
  /** The list last sent to each child. */
  readonly #told = new Map<PeerLink, RootList>()

  constructor(clock: Clock, roots: Pick<RootCluster, 'list'>) {
    this.#clock = clock
    this.#roots = roots
  }

  add(link: PeerLink): void {
    void link.closed.then(() => this.#told.delete(link))
    void this.#tell(link, this.#roots.list())
  }

  beat(): void {
    const list = this.#roots.list()
    for (const [link, told] of this.#told) if (told !== list) void this.#tell(link, list)
  }

  /** Sends the list to all children before the leader steps down, so that they can find the next leader. */
  async flush(): Promise<void> {
    const list = this.#roots.list()
    await Promise.all([...this.#told.keys()].map((link) => this.#tell(link, list, FLUSH_MS)))
  }

  /** Sends the list, ignoring errors, since a call is only lost along with its link. */
  async #tell(link: PeerLink, list: RootList, limitMs = TELL_MS): Promise<void> {
    this.#told.set(link, list)
    using limit = deadline(this.#clock, limitMs, () => new Error('the node does not answer'))
    const call = encodeObject(NodeRpcCall, { method: 'roots', list })
    await link
      .call({ method: 'down', to: link.peerId, call }, CallStatus, { signal: limit.signal })
      .catch(() => undefined)
  }
}
