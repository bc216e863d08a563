/** Before autoscaling powers a machine off, copies needed blobs that only it has to a store node that stays on. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { plural } from '../../../base/units.ts'
import { outputEntriesOf } from '../../../scheduler/nodes/stores.ts'
import { allJobsOfStep } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import { isBlobEntry, type BlobEntry } from '../../../store/incomplete-entries.ts'
import type { Digest } from '../../../wire/core/digest.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import { CHECK_ENTRIES_MAX } from '../../../wire/work/work-messages.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import {
  copyUntilConfirmed,
  findUnconfirmed,
  type CopyHolder,
} from '../../blobs/verified-copies.ts'
import type { RemoteBlobCopier, RemoteBlobCopierDeps } from './blob-copier.ts'
import { imageEntriesOf, neededBlobs, optionalBlobs } from './retained-blobs.ts'
import { requestSourcesOf } from './local-blob-index.ts'
import type { BlobEffectRunnerDeps } from './blob-effects.ts'
import { readSteps } from '../../../scheduler/state/archive.ts'

/** Number of entries to scan before yielding to the event loop. */
const ENTRIES_PER_TURN = 1_000

export interface SaveLastCopiesDeps
  extends Pick<RemoteBlobCopierDeps, 'providersOf'>, Pick<BlobEffectRunnerDeps, 'check'> {
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  /** Returns the entries that may still be requested, possibly with duplicates. */
  readonly wanted: () => Iterable<Entry>
  /** Returns the connected store nodes that will stay powered on. */
  readonly stores: () => readonly PeerRecord[]
}

/** Yields request sources, images, and the outputs and logs of all known jobs. */
export function* blobsToPreserve(state: State): Generator<Entry> {
  yield* neededBlobs(state)
  yield* imageEntriesOf(state)
  yield* optionalBlobs(state)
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
  const { stores, check, replicator, copier, providersOf } = deps
  const isOther = ({ peerId }: PeerRecord): boolean => peerId !== holder.peerId
  const problems: string[] = []
  const confirmAt = (peerId: string, entries: readonly BlobEntry[]): Promise<Digest[]> =>
    check(peerId, entries, signal).then(
      ({ held }) => held,
      () => [],
    )
  const asProvider = ({ peerId }: PeerRecord): CopyHolder<BlobEntry> => ({
    async confirm(entries) {
      const indexed = entries.filter(({ digest }) => providersOf(digest).includes(peerId))
      return indexed.length === 0 ? [] : confirmAt(peerId, indexed)
    },
  })
  const asSuccessor = (store: PeerRecord): CopyHolder<BlobEntry> => ({
    confirm: (entries) => confirmAt(store.peerId, entries),
    async receive(entries) {
      const route = copier.routeTo(() => [store], [holder.peerId])
      const [failed] = await replicator.copy({ reason: 'hand-over', entries, route }, signal)
      problems.push(`${store.name} did not take them: ${failed?.problem ?? 'it confirmed no copy'}`)
    },
  })
  const all = await entriesAt(deps, holder.peerId)
  for (let at = 0; at < all.length; at += CHECK_ENTRIES_MAX) {
    const batch = all.slice(at, at + CHECK_ENTRIES_MAX)
    const lone = await findUnconfirmed(
      batch,
      copier.holdersOf(batch).filter(isOther).map(asProvider),
    )
    if (lone.length === 0) continue
    const held = new Set((await check(holder.peerId, lone, signal)).held)
    const left = await copyUntilConfirmed(
      lone.filter(({ digest }) => held.has(digest)),
      stores().filter(isOther).map(asSuccessor),
    )
    const [problem = 'no store node is there to take them'] = problems.splice(0)
    if (left.length > 0)
      return `it alone has ${plural(left.length, 'file')} of jobs, and ${problem}`
  }
  return undefined
}

async function entriesAt(
  { wanted, providersOf }: SaveLastCopiesDeps,
  peerId: string,
): Promise<BlobEntry[]> {
  const found = new Map<Digest, BlobEntry>()
  let seen = 0
  for (const entry of wanted()) {
    if (++seen % ENTRIES_PER_TURN === 0) await nextTurn()
    if (isBlobEntry(entry) && providersOf(entry.digest).includes(peerId))
      found.set(entry.digest, entry)
  }
  return [...found.values()]
}
