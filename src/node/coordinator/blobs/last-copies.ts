/** Before autoscaling powers a machine off, copies needed blobs that only it has to a store node that stays on. */
import { plural } from '../../../base/units.ts'
import { nextTurn } from '../../../io/async/map-limited.ts'
import { outputEntriesOf } from '../../../scheduler/nodes/stores.ts'
import { allJobsOfStep } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../../wire/core/tree.ts'
import { CHECK_ENTRIES_MAX } from '../../../wire/work/work-messages.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { RemoteBlobCopier, RemoteBlobCopierDeps } from './blob-copier.ts'
import { blobsToRetain } from './lease-sets.ts'
import { requestSourcesOf } from './local-blob-index.ts'
import type { BlobEffectRunnerDeps } from './blob-effects.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'

/** Number of entries to scan before yielding to the event loop. */
const ENTRIES_PER_TURN = 1_000

export interface SaveLastCopiesDeps
  extends
    Pick<RemoteBlobCopierDeps, 'providersOf' | 'recordOf'>,
    Pick<BlobEffectRunnerDeps, 'check'> {
  readonly replicator: Replicator
  readonly carrier: RemoteBlobCopier
  /** Returns the entries that may still be requested, possibly with duplicates. */
  readonly wanted: () => Iterable<Entry>
  /** Returns the connected store nodes that will stay powered on. */
  readonly stores: () => readonly PeerRecord[]
}

/** Yields request sources, images, and the outputs and logs of all known jobs. */
export function* blobsToPreserve(state: State): Generator<Entry> {
  yield* blobsToRetain(state)
  for (const request of state.requests.values())
    if (request.state === 'active')
      for (const { derivation } of readSteps(request))
        yield* requestSourcesOf({ graph: { ...request.wire.graph, derivations: [derivation] } })
  yield* jobOutputsAndLogs(state)
}

/** Yields the outputs and logs of all known jobs. */
export function* jobOutputsAndLogs(state: State): Generator<Entry> {
  for (const step of state.requests.values().flatMap((request) => readSteps(request))) {
    if (step.phase === 'done') yield* outputEntriesOf(step)
    if (step.log !== undefined) yield { kind: 'file', executable: false, ...step.log }
    for (const { attempts } of allJobsOfStep(step))
      for (const { log } of attempts)
        if (log !== null) yield { kind: 'file', executable: false, ...log }
  }
}

/** Copies blobs that only `holder` has to a store node. Returns the reason, if any, why the machine must stay on. */
export async function saveLastCopies(
  deps: SaveLastCopiesDeps,
  holder: PeerRecord,
  signal: AbortSignal,
): Promise<string | undefined> {
  const { stores, check, replicator, carrier } = deps
  const lone = await loneEntries(deps, holder.peerId)
  const others = stores().filter(({ peerId }) => peerId !== holder.peerId)
  const [store] = others
  const route = carrier.routeTo(() => others, [holder.peerId])
  for (let at = 0; at < lone.length; at += CHECK_ENTRIES_MAX) {
    const asked = lone.slice(at, at + CHECK_ENTRIES_MAX)
    const held = new Set((await check(holder.peerId, asked, signal)).held)
    const entries = asked.filter((entry) => {
      const digest = blobOf(entry)?.digest
      return digest !== undefined && held.has(digest)
    })
    if (entries.length === 0) continue
    const what = `it alone has ${plural(entries.length, 'file')} of jobs`
    if (store === undefined) return `${what}, and no store node is there to take them`
    const [missing] = await replicator.copy({ reason: 'hand-over', entries, route }, signal)
    if (missing !== undefined)
      return `${what}, and ${store.name} did not take them: ${missing.problem}`
  }
  return undefined
}

async function loneEntries(
  { wanted, providersOf, recordOf }: SaveLastCopiesDeps,
  holder: string,
): Promise<Entry[]> {
  const lone = new Map<Digest, Entry>()
  let seen = 0
  for (const entry of wanted()) {
    if (++seen % ENTRIES_PER_TURN === 0) await nextTurn()
    const digest = blobOf(entry)?.digest
    if (digest === undefined || lone.has(digest)) continue
    const there = providersOf(digest).filter((peerId) => recordOf(peerId) !== undefined)
    if (there.length === 1 && there[0] === holder) lone.set(digest, entry)
  }
  return [...lone.values()]
}
