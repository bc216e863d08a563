/** Downloads a large blob in chunks, from its swarm and from plain sources. Received chunks outlast a failure. */
import { hasCode } from '../../base/errors.ts'
import type { ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { CHUNK_LIST_TIMEOUT_MS, type BlobSource } from '../blob-source.ts'
import { ChunkSet } from '../swarm/chunk-set.ts'
import type { Swarms } from '../swarm/swarms.ts'
import { ChunkRound, type ChunkRoundOutcome, type ChunkRoundDeps } from './chunk-round.ts'
import type { Download, FetchedBytes } from './download.ts'
import { hedgedQuery } from './hedge.ts'
import type { SourcePlan } from './source-plan.ts'

/** Timeout for a mirror's chunk list, after which the blob is fetched whole. */
const MIRROR_LIST_MS = 2_000

export interface ChunkTarget {
  /** Fetches large blobs in chunks from many peers. If absent, blobs are fetched whole. */
  readonly swarms?: Swarms | undefined
  /** Reserves disk space for a chunked download; the store does so itself for other blobs. Throws MESH0503. */
  readonly reserve?: ((ref: BlobRef) => Promise<Disposable>) | undefined
}

/** Returns undefined if the blob must be fetched whole. Throws MESH0503 for a full disk. */
export async function downloadChunks(
  download: Download,
  sourcePlan: SourcePlan,
  ref: BlobRef,
  { swarms, reserve }: ChunkTarget,
): Promise<FetchedBytes | undefined> {
  if (swarms === undefined) return undefined
  const [list, listSource] = (await findList(download, sourcePlan, ref)) ?? []
  if (list?.size !== ref.size || listSource === undefined) return undefined
  using _ = await reserve?.(ref)
  const suspects: ChunkRoundDeps['suspects'] = new Map()
  let local: number | undefined
  let end: ChunkRoundOutcome = 'no sources'
  // A lost source may return, e.g. a laptop that changed networks, so retry as long as each round adds verified chunks.
  for (let bytesBefore = -1; end === 'no sources';) {
    await using partial = await swarms.partials.open(ref, list)
    await partial.fillFromLocal()
    const have = ChunkSet.fromBytes(partial.list.chunks.length, new Uint8Array(partial.bitmap()))
    let heldBytes = 0
    for (const chunk of have) heldBytes += partial.list.chunks[chunk]?.length ?? 0
    local ??= heldBytes
    download.signal.throwIfAborted()
    if (heldBytes <= bytesBefore) break
    bytesBefore = heldBytes
    const sourceQueue = sourcePlan.queueForChunks(ref, listSource)
    end = await complete(download, swarms, have, { partial, sourceQueue, suspects })
    if (end !== 'done') continue
    const mirror = Math.min(download.receivedBytes.mirror, ref.size - local)
    return { local, mirror, peer: ref.size - local - mirror }
  }
  download.log.info(
    { digest: ref.digest, end },
    'blob is fetched whole: in parts it could not be had',
  )
  if (end === 'list is wrong') download.ban([listSource], ref.digest, 'sent a wrong chunk list')
  return undefined
}

/** Returns the first chunk list received. Peers get a longer timeout than mirrors, as they may have to compute it. */
function findList(
  download: Download,
  sourcePlan: SourcePlan,
  ref: BlobRef,
): Promise<readonly [ChunkList, BlobSource] | undefined> {
  return hedgedQuery(
    download,
    sourcePlan.queue([ref], { isFit: (source) => source.chunkList !== undefined }),
    (source, signal) => source.chunkList?.(ref.digest, { size: ref.size, signal }),
    {
      signal: download.signal,
      limitMs: (source) =>
        source.kind === 'peer'
          ? CHUNK_LIST_TIMEOUT_MS
          : download.health.patienceMs(source, MIRROR_LIST_MS),
    },
  )
}

/** Runs one round for the missing chunks, and commits the blob if they all arrive. */
async function complete(
  download: Download,
  swarms: Swarms,
  have: ChunkSet,
  deps: Omit<ChunkRoundDeps, 'swarm' | 'peers'>,
): Promise<ChunkRoundOutcome> {
  const { partial, suspects } = deps
  const { digest } = partial.ref
  const round = have.isFull
    ? undefined
    : new ChunkRound(download, {
        ...deps,
        peers: swarms.peers,
        swarm: swarms.enter(partial.list, have),
      })
  const end = (await round?.run()) ?? 'done'
  if (end !== 'done') return end
  try {
    await partial.finish()
  } catch (error) {
    swarms.find(digest)?.end()
    if (!hasCode(error, 'MESH0502')) throw error
    download.log.warn({ err: error }, 'chunk list was wrong')
    return 'list is wrong'
  }
  // Sources are judged only now, since a forged chunk list would make honest ones look corrupt.
  for (const source of round?.deliverers ?? []) download.credit([source])
  for (const routes of suspects.values()) download.ban(routes, digest, 'sent a wrong chunk')
  // Reads were refused while the blob was being committed, so members may think that we have no chunks.
  swarms.find(digest)?.tellAll()
  return 'done'
}
