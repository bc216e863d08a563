/** Handles a peer's upload and forward requests on one CAS link of a store node. */
import type { BlobSource } from '../../store/blob-source.ts'
import type { CasLinkOptions } from '../../store/cas-link.ts'
import type { Fetcher } from '../../store/fetcher.ts'
import type { BlobRetainers } from '../../store/retention/retainers.ts'
import type { Swarms } from '../../store/swarm/swarms.ts'
import { encodeChunkList, isChunked, type ChunkList } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'

interface Deps extends Pick<CasLinkOptions, 'encodedListOf'> {
  readonly fetcher: Pick<Fetcher, 'fetchAll' | 'fetchTrees'>
  readonly swarms: Pick<Swarms, 'onEntered'> | undefined
  readonly sourcesOf: (peers: readonly PeerRecord[]) => readonly BlobSource[]
  readonly sizeAt: (
    sources: readonly BlobSource[],
    digest: Digest,
    signal: AbortSignal,
  ) => Promise<number | undefined>
  readonly retainers: Pick<BlobRetainers, 'use'>
  /** Resolves when the index knows the blob, or after a short time. */
  readonly announce: (root: BlobRef) => Promise<void>
  /** Counts the bytes that this node downloads for a peer's forward request. */
  readonly onForwarded: (byteCount: number) => void
}

export function createUploadHandlers(
  deps: Deps,
): Pick<CasLinkOptions, 'onOffer' | 'onTreeOffer' | 'onForward' | 'encodedListOf'> {
  const { fetcher, swarms } = deps
  // Chunk lists of running downloads, bounded by the fetcher. They are unverified, so they are not served to other
  // peers, which would blame this node for a wrong list.
  const lists = new Map<Digest, ChunkList>()
  return {
    async onOffer(refs, source, signal) {
      // The sender may now delete its copy, but the coordinator can retain this one only once the index lists it.
      using held = new DisposableStack()
      held.use(deps.retainers.use(refs.map((ref) => ({ ...ref, kind: 'file' }))))
      await fetcher.fetchAll(refs, { hints: [source], signal })
      // The first blob is the offered entry, the others are its contents.
      if (refs[0] === undefined) return
      const retainer = held.move()
      void deps.announce(refs[0]).finally(() => retainer.dispose())
    },
    async onTreeOffer(refs, source, signal) {
      const entries = refs.map((ref) => ({ ...ref, kind: 'dir' as const }))
      using held = new DisposableStack()
      held.use(deps.retainers.use(entries))
      await fetcher.fetchTrees(entries, { hints: [source], signal })
      const retainer = held.move()
      void Promise.allSettled(refs.map((ref) => deps.announce(ref))).then(() => retainer.dispose())
    },
    async onForward(refs, from, signal) {
      const only = refs.length === 1 ? refs[0] : undefined
      if (only?.size === 0) {
        // If the holder's upload has begun, its reply would wait behind the data.
        const begun = Promise.withResolvers<number>()
        using _ = swarms?.onEntered(only.digest, ({ size }) => begun.resolve(size))
        const told = deps.sizeAt(deps.sourcesOf(from), only.digest, signal)
        return await Promise.race([begun.promise, told])
      }
      const large = only !== undefined && isChunked(only.size) ? only : undefined
      if (large !== undefined && lists.has(large.digest)) return undefined
      const meter = { missing: (): void => undefined, came: deps.onForwarded }
      const fetched = fetcher.fetchAll(refs, { hints: deps.sourcesOf(from), signal, meter })
      const entered = Promise.withResolvers<ChunkList>()
      using _ = large && swarms?.onEntered(large.digest, entered.resolve)
      const list = await Promise.race([entered.promise, fetched.then(() => undefined)])
      if (list === undefined) return undefined
      lists.set(list.digest, list)
      const forget = (): boolean => lists.delete(list.digest)
      void fetched.then(forget, forget)
      return undefined
    },
    async encodedListOf(digest) {
      const list = lists.get(digest)
      return list === undefined ? deps.encodedListOf?.(digest) : encodeChunkList(list)
    },
  }
}
