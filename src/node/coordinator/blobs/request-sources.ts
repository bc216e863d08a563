/**
 * Keeps the sources of active requests available: copies them to a store node, so that the submitter can go offline, and
 * has one downloaded again that a worker could not get.
 */
import { executingNodeOf, lacksPieces, type Request } from '../../../scheduler/state/model.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { RemoteBlobCopier, SendCopyCommand } from './blob-copier.ts'
import type { MirroredInputs } from './mirrored-inputs.ts'
import { requestSourcesOf } from './local-blob-index.ts'
import { relievesRoot } from '../../../wire/trust/peer-addresses.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { sourceEntriesOf } from '../../../wire/jobs/source-entries.ts'
import { NO_STORE_NODE_MESSAGE, type CopyBlobsFunction } from '../../blobs/copy-routes.ts'

interface RequestSourcesDeps {
  readonly driver: SchedulerDriver
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  readonly move: SendCopyCommand
  readonly mirroredInputs: Pick<MirroredInputs, 'needsNoCopy' | 'supply'>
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
    const { driver, replicator, mirroredInputs, isStore, signal } = this.#deps
    const { id, entry } = request.wire
    const wanted = new AbortController()
    this.#wanted.set(request, wanted)
    const entries = isStore(entry.peerId)
      ? []
      : requestSourcesOf(request.wire).filter((source) => !mirroredInputs.needsNoCopy(source))
    const route = this.#routeFrom(entry.peerId)
    void replicator.ensure({ reason: 'source', entries, route }, wanted.signal).then((missing) => {
      this.#wanted.delete(request)
      if (missing.length === 0 && !signal.aborted) driver.apply({ type: 'detachable', request: id })
    })
  }

  /** If the copy fails, the entry node may lack files that only its mirror has. */
  #routeFrom(entryNode: string): CopyBlobsFunction {
    const { driver, copier, move } = this.#deps
    const copy = copier.routeTo(() => inCopyOrder(driver.scheduler.stores()), [entryNode])
    return async (entries, signal) => {
      const failed = await copy(entries, signal)
      if (failed.every(({ problem }) => problem === NO_STORE_NODE_MESSAGE)) return failed
      const pulled = await move(
        entryNode,
        { method: 'pull', entries: [...entries], from: [] },
        signal,
      ).catch(() => undefined)
      return pulled?.ok === true && pulled.bytes > 0 ? copy(entries, signal) : failed
    }
  }

  /** Has another node download an input of the attempt, if it is a source. Returns that node. Never rejects. */
  async supply(id: string, entry: Entry, signal: AbortSignal): Promise<string | undefined> {
    const { driver, mirroredInputs } = this.#deps
    const attempt = driver.scheduler.state.attempts.get(id)
    if (attempt === undefined || entry.kind === 'symlink') return undefined
    const lastly = [...attempt.job.waiters]
      .filter(({ derivation }) =>
        sourceEntriesOf(derivation).some(({ digest }) => digest === entry.digest),
      )
      .map(({ request }) => request.wire.entry.peerId)
    if (lastly.length === 0) return undefined
    const except = (peerId: string): boolean => peerId === executingNodeOf(attempt).peerId
    return (await mirroredInputs.supply(entry, { except, lastly, signal }))?.peerId
  }
}

/** Workers will read the copy, so another store node is tried before the root. Only one is, since all may be behind NAT. */
function inCopyOrder(stores: readonly PeerRecord[]): readonly PeerRecord[] {
  const first = stores.find(relievesRoot)
  return first === undefined ? stores : [first, ...stores.filter((store) => store !== first)]
}
