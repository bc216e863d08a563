/** Copies the sources of each active request to a store node, so that the submitter can go offline. */
import { lacksPieces, type Request } from '../../../scheduler/state/model.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { RemoteBlobCopier } from './blob-copier.ts'
import { requestSourcesOf } from './local-blob-index.ts'
import { relievesRoot } from '../../../wire/trust/peer-addresses.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'

interface RequestSourcesDeps {
  readonly driver: SchedulerDriver
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  readonly isStore: (peerId: string) => boolean
  readonly signal: AbortSignal
}

export class RequestSourceReplicator {
  readonly #deps: RequestSourcesDeps
  readonly #wanted = new Map<Request, AbortController>()

  constructor(deps: RequestSourcesDeps) {
    this.#deps = deps
  }

  compare(): void {
    for (const [request, wanted] of this.#wanted) if (request.state !== 'active') wanted.abort()
    for (const request of this.#deps.driver.scheduler.state.active) this.want(request)
  }

  want(request: Request): void {
    if (request.state !== 'active' || request.detachable || this.#wanted.has(request)) return
    // An open request needs no copy: its client stays online until the end, and workers fetch sources from it.
    if (request.inParts !== undefined || lacksPieces(request)) return
    const { driver, replicator, copier, isStore, signal } = this.#deps
    const { id, entry } = request.wire
    const wanted = new AbortController()
    this.#wanted.set(request, wanted)
    const entries = isStore(entry.peerId) ? [] : requestSourcesOf(request.wire)
    const route = copier.routeTo(() => inCopyOrder(driver.scheduler.stores()), [entry.peerId])
    void replicator.ensure({ reason: 'source', entries, route }, wanted.signal).then((missing) => {
      this.#wanted.delete(request)
      if (missing.length === 0 && !signal.aborted) driver.apply({ type: 'detachable', request: id })
    })
  }
}

/** Workers will read the copy, so another store node is tried before the root. Only one is, since all may be behind NAT. */
function inCopyOrder(stores: readonly PeerRecord[]): readonly PeerRecord[] {
  const first = stores.find(relievesRoot)
  return first === undefined ? stores : [first, ...stores.filter((store) => store !== first)]
}
