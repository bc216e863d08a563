/** RPC between endpoint nodes, carried over the cache links. */
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { EndpointResponse, type EndpointCall } from '../../wire/caches/endpoint-messages.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { hasPermission } from '../../wire/trust/roles.ts'
import type { PeerPermissions } from '../trust/peer-permissions.ts'
import type { CachePeer } from './cache-peers.ts'

/** Maximum time that a caller waits for an unresponsive endpoint. */
const WAIT_MS = 2_000
/** Call timeout. On timeout the link is closed, and the full state is sent again on the next link. */
const ANSWER_MS = 10_000

type Kind = EndpointCall['kind']
type CallOf<K extends Kind> = Extract<EndpointCall, { kind: K }>
type Handler<C> = (call: C) => Promise<number | void> | number | void

export class EndpointLinks {
  readonly #clock: Clock
  readonly #isEndpoint: boolean
  readonly #linked = new Set<CachePeer>()
  /** Peers that cannot handle endpoint calls: keepers that are not endpoints. */
  readonly #unable = new WeakSet<CachePeer>()
  readonly #handlers = new Map<Kind, Handler<EndpointCall>>()
  readonly #states: (() => Iterable<EndpointCall>)[] = []

  constructor(clock: Clock, { isEndpoint }: { readonly isEndpoint: boolean }) {
    this.#clock = clock
    this.#isEndpoint = isEndpoint
  }

  /** The connected endpoints and keepers. */
  get records(): PeerRecord[] {
    return [...this.#linked].map(({ node }) => node.record)
  }

  handle<K extends Kind>(kind: K, handler: Handler<CallOf<K>>): void {
    const fits = (call: EndpointCall): call is CallOf<K> => call.kind === kind
    this.#handlers.set(kind, (call) => (fits(call) ? handler(call) : undefined))
  }

  /** Registers calls to send on each new link, so that an endpoint that was offline catches up. */
  sendOnLink(state: () => Iterable<EndpointCall>): void {
    this.#states.push(state)
  }

  onLink(peer: CachePeer): void {
    if (!this.#isEndpoint) return
    this.#linked.add(peer)
    void peer.link.closed.then(() => this.#linked.delete(peer))
    for (const state of this.#states) void this.#sendAll(peer, state())
  }

  async #sendAll(peer: CachePeer, calls: Iterable<EndpointCall>): Promise<void> {
    for (const call of calls) if ((await this.#call(peer, call)) === undefined) return
  }

  /** Calls all connected endpoints and returns the values that arrive in time. Never rejects. */
  async callAll(call: EndpointCall): Promise<number[]> {
    const answers = await Promise.all(
      [...this.#linked]
        .filter((peer) => !this.#unable.has(peer))
        .map((peer) =>
          withTimeoutFallback(this.#clock, this.#call(peer, call), {
            limitMs: WAIT_MS,
            late: undefined,
          }),
        ),
    )
    return answers.flatMap((answer) => answer?.value ?? [])
  }

  async #call(peer: CachePeer, call: EndpointCall): Promise<EndpointResponse | undefined> {
    try {
      return await peer.link.call({ method: 'endpoint', call }, EndpointResponse, ANSWER_MS)
    } catch (error) {
      if (hasCode(error, 'MESH0210', 'MESH0603', 'MESH0604')) this.#unable.add(peer)
      // The lost call may have carried a browser logout. Close the link, since reconnecting resyncs all login state.
      else peer.link.close()
      return undefined
    }
  }

  /** Handles a call from another endpoint. Throws MESH0603 and MESH0604. */
  async answer(call: EndpointCall, { roles }: PeerPermissions): Promise<EndpointResponse> {
    if (!this.#isEndpoint) throw new MeshError('MESH0604', 'this node is no endpoint')
    if (!hasPermission(roles, 'answer'))
      throw new MeshError('MESH0603', `a node with the roles ${roles.join()} cannot be an endpoint`)
    const value = await this.#handlers.get(call.kind)?.(call)
    return { value: typeof value === 'number' ? value : null }
  }
}
