/** Checks that other nodes have blobs, without downloading them. */
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobSource } from '../../store/blob-source.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { BlobTransfers } from './blobs.ts'
import { firstReachableSource } from './peer-sources.ts'

const ANSWER_MS = 5_000
const PEERS_AT_ONCE = 16

/** Returns the blobs that no reachable node confirms. The index may be out of date, so its holders are asked. */
export async function findUnheld(
  {
    clock,
    blobs,
  }: { readonly clock: Clock; readonly blobs: Pick<BlobTransfers, 'index' | 'sourcesOf'> },
  refs: readonly BlobRef[],
  tree: BlobRef | undefined,
  signal: AbortSignal,
): Promise<BlobRef[]> {
  const unheld = new Set(refs.map(({ digest }) => digest))
  const digests = [...unheld, ...(tree === undefined ? [] : [tree.digest])]
  blobs.index.appeared(digests)
  // A query with the real size would add this node to the swarm of the blob.
  const query = { refs: digests.map((digest) => ({ digest, size: 0 })), entries: [], failed: [] }
  const { peers, providers } = await blobs.index.locate(query, signal)
  const confirmed = new AbortController()
  const late = (): Error => new MeshError('MESH0120', `no answer within ${ANSWER_MS / 1000} s`)
  using limit = deadline(clock, ANSWER_MS, late, signal)
  const ask = async (sources: readonly BlobSource[], asked: readonly Digest[]): Promise<void> => {
    const source = await firstReachableSource(sources.filter((one) => one.has !== undefined))
    const answers = await source?.has?.(asked, { signal: limit.signal })
    for (const [at, digest] of asked.entries()) if (answers?.[at] === true) unheld.delete(digest)
    if (unheld.size === 0) confirmed.abort()
  }
  const ended = AbortSignal.any([limit.signal, confirmed.signal])
  await mapLimited([...peers.entries()], PEERS_AT_ONCE, async ([at, peer]) => {
    const listed = providers.flatMap(([digest, holders]) => (holders.includes(at) ? digest : []))
    const asked =
      tree && listed.includes(tree.digest)
        ? [...unheld]
        : listed.filter((digest) => unheld.has(digest))
    if (asked.length > 0 && !ended.aborted)
      await raceWithAbort(ask(blobs.sourcesOf([peer]), asked), ended).catch(() => undefined)
  })
  signal.throwIfAborted()
  return refs.filter(({ digest }) => unheld.has(digest))
}
