/**
 * Keeps the sources of active requests available: copies them to a store node, so that the submitter can go offline, and
 * has one downloaded again that a worker could not get.
 */
import { executingNodeOf, lacksPieces, type Request } from '../../../scheduler/state/model.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import type { RemoteBlobCopier, SendCopyCommand } from './blob-copier.ts'
import type { MirroredInputs } from './mirrored-inputs.ts'
import { sourcesOf } from './retained-blobs.ts'
import { relievesRoot } from '../../../wire/trust/peer-addresses.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { sourceEntriesOf } from '../../../wire/jobs/source-entries.ts'
import {
  failedCopiesOf,
  NO_STORE,
  type CopyBlobsFunction,
  type FailedCopy,
} from '../../blobs/copy-routes.ts'

interface RequestSourcesDeps {
  readonly driver: Pick<SchedulerDriver, 'scheduler' | 'apply'>
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  readonly move: SendCopyCommand
  readonly mirroredInputs: Pick<MirroredInputs, 'needsNoCopy' | 'supply'>
  /** Has a node hold the sources of a request, and returns whether it has saved that. */
  readonly hold: (peerId: string, request: Request) => Promise<boolean>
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
    if (request.inParts !== undefined) return
    // `sourcesOf` remembers what it has listed, which leaves less to do when the last piece arrives.
    if (lacksPieces(request)) return void sourcesOf(request)
    const wanted = new AbortController()
    this.#wanted.set(request, wanted)
    void this.#secure(request, wanted.signal).finally(() => this.#wanted.delete(request))
  }

  async #secure(request: Request, wanted: AbortSignal): Promise<void> {
    const { driver, replicator, mirroredInputs, isStore, hold, signal } = this.#deps
    const { id, entry } = request.wire
    const sources = [...sourcesOf(request)].filter((one) => !mirroredInputs.needsNoCopy(one))
    const isHeld = sources.length === 0 || (await hold(entry.peerId, request))
    if (isStore(entry.peerId) && !isHeld) return
    const entries = isStore(entry.peerId) ? [] : sources
    const route = this.#routeOf(request)
    const missing = await replicator.ensure({ reason: 'source', entries, route }, wanted)
    const stores = request.sourceStores && { stores: [...request.sourceStores] }
    if (missing.length === 0 && !signal.aborted)
      driver.apply({ type: 'detachable', request: id, ...stores })
  }

  /** A store holds the sources before it gets them. If the copy fails, the entry node may lack files that only its mirror has. */
  #routeOf(request: Request): CopyBlobsFunction {
    const { driver, copier, move, hold } = this.#deps
    const entryNode = request.wire.entry.peerId
    const copy: CopyBlobsFunction = async (entries, signal) => {
      let first: readonly FailedCopy[] | undefined
      for (const store of inCopyOrder(driver.scheduler.stores())) {
        const before = request.sourceStores ?? []
        request.sourceStores = [...new Set([...before, store.peerId])]
        const failed = (await hold(store.peerId, request))
          ? await copier.routeTo(() => [store], [entryNode])(entries, signal)
          : failedCopiesOf(entries, { problem: `${store.name} did not record that it holds them` })
        if (failed.length === 0) return failed
        request.sourceStores = before
        first ??= failed
      }
      return first ?? failedCopiesOf(entries, NO_STORE)
    }
    return async (entries, signal) => {
      const failed = await copy(entries, signal)
      if (failed.every(({ cause }) => cause === 'no store')) return failed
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
