/**
 * Large output files stay on their workers until a client reads them (ADR 22). Clients are told that such a file is
 * present, and cannot upload it, so this node has to find it, or to run its action again, whenever it is needed.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { decodeTree, type Entry } from '../../wire/core/tree.ts'
import type { CasBackend } from './blob-methods.ts'
import type { DirEntry } from './input-roots.ts'
import type { ClientMetadata } from './request-metadata.ts'
import { findMissingBlobs, readStoredMessage } from './stored-blobs.ts'
import { ANNOUNCE_BYTES_MIN } from '../../wire/core/announcement.ts'

/** Maximum number of files whose action is remembered. If an older one is lost, the client has to rebuild it. */
const DEFERRED_FILES_MAX = 100_000
const AT_ONCE = 32

/** Access to single files of a tree that other nodes have. */
interface RemoteFiles {
  /** Fetches the blobs, and nothing below them. Throws MESH0501. */
  obtainFromTree(
    refs: readonly BlobRef[],
    tree: BlobRef | undefined,
    signal: AbortSignal,
  ): Promise<void>
  /** Returns the blobs that no reachable node says it has. */
  findUnheld(
    refs: readonly BlobRef[],
    tree: BlobRef | undefined,
    signal: AbortSignal,
  ): Promise<BlobRef[]>
}

export interface DeferredOutputDeps extends Pick<CasBackend, 'store'> {
  readonly remote: RemoteFiles
  /** Downloads entries into the store, recursively. */
  obtainAll(entries: readonly Entry[], signal: AbortSignal): Promise<void>
}

export interface Producer {
  readonly action: BlobRef
  readonly caller: ClientMetadata
  readonly user: string
  /** Counts the results of this node. The inputs of an action come from lower numbers, which rules out cycles. */
  readonly order: number
}

/** Runs an action again and downloads its outputs, if that is possible. */
export type Rerun = (producer: Producer) => Promise<void>

interface Origin {
  readonly producer: Producer
  readonly tree: DirEntry
  /** The files of the tree that have not been downloaded. */
  readonly absent: Set<Digest>
}

/** Other workers find a file through the blob index, which lists no smaller ones. */
const isLarge = ({ size }: BlobRef): boolean => size > ANNOUNCE_BYTES_MIN

/** A blob that stands in for a deferred file. It outlasts a restart of the node, and is evicted as the file would be. */
const placeholderOf = ({ digest, size }: BlobRef): Buffer =>
  Buffer.from(`deferred output ${digest}/${size}\n`)

function ignoreUnavailable(error: unknown): undefined {
  if (!hasCode(error, 'MESH0501', 'MESH0120')) throw error
  return undefined
}

export class DeferredOutputs {
  readonly #deps: DeferredOutputDeps
  readonly #origins = new BoundedMap<Digest, Origin>(DEFERRED_FILES_MAX)

  constructor(deps: DeferredOutputDeps) {
    this.#deps = deps
  }

  /** Downloads the listings and the small files of an action's output. Throws MESH0501 if a part of it is lost. */
  async receive(
    tree: DirEntry,
    { producer, isCached }: { readonly producer: Producer; readonly isCached: boolean },
    signal: AbortSignal,
  ): Promise<void> {
    const { store, remote } = this.#deps
    const large = (await this.#fetchAllButLarge(tree, signal).catch(ignoreUnavailable)) ?? []
    if (
      large.length === 0 ||
      (isCached && (await remote.findUnheld(large, tree, signal)).length > 0)
    )
      return this.#deps.obtainAll([tree], signal)
    const origin = { producer, tree, absent: new Set(large.map(({ digest }) => digest)) }
    // An action that copies its input must not replace the action that made it.
    for (const { digest } of large)
      this.#origins.setNewest(digest, this.#origins.get(digest) ?? origin)
    await mapLimited(large, AT_ONCE, (ref) => store.put(placeholderOf(ref)))
  }

  /** Returns the large files that the store lacks. */
  async #fetchAllButLarge(tree: DirEntry, signal: AbortSignal): Promise<BlobRef[]> {
    const { store, remote } = this.#deps
    const seen = new Set<Digest>()
    const large: BlobRef[] = []
    for (let level: Exclude<Entry, { kind: 'symlink' }>[] = [tree]; level.length > 0;) {
      const absent = await findMissingBlobs(store, level)
      if (absent.length > 0) await remote.obtainFromTree(absent, tree, signal)
      const directories = level.filter(({ kind }) => kind === 'dir')
      level = []
      for (const directory of directories) {
        if (seen.has(directory.digest)) continue
        seen.add(directory.digest)
        const bytes = await readStoredMessage(store, directory)
        if (bytes === undefined)
          throw new MeshError('MESH0501', `the directory ${directory.digest} was evicted`)
        for (const { entry } of decodeTree(bytes))
          if (entry.kind === 'file' && isLarge(entry)) large.push(entry)
          else if (entry.kind !== 'symlink') level.push(entry)
      }
    }
    return findMissingBlobs(store, large)
  }

  /** Returns those of the blobs that were left on a worker. Asks no other node. */
  async among(refs: readonly BlobRef[]): Promise<Set<BlobRef>> {
    const found = new Set<BlobRef>()
    for (const ref of refs.filter(isLarge))
      if (this.#origins.has(ref.digest) || (await this.#deps.store.has(sha256(placeholderOf(ref)))))
        found.add(ref)
    return found
  }

  /** Whether all the blobs were left on workers, and are still there. */
  async areHeld(refs: readonly BlobRef[], signal: AbortSignal): Promise<boolean> {
    if ((await this.among(refs)).size < refs.length) return false
    return (await this.#deps.remote.findUnheld(refs, undefined, signal)).length === 0
  }

  /** Makes sure that a worker can fetch the deferred files, from another node or from this one. Returns the lost ones. */
  async secure(refs: readonly BlobRef[], rerun: Rerun, signal: AbortSignal): Promise<BlobRef[]> {
    const absent = await findMissingBlobs(this.#deps.store, refs)
    if (absent.length === 0) return []
    return this.download(
      await this.#deps.remote.findUnheld(absent, undefined, signal),
      rerun,
      signal,
    )
  }

  /** Downloads deferred files, and rebuilds those that no node sends. Returns the lost ones, which are missing from now on. */
  async download(refs: readonly BlobRef[], rerun: Rerun, signal: AbortSignal): Promise<BlobRef[]> {
    const { store } = this.#deps
    const groups = Map.groupBy(await findMissingBlobs(store, refs), ({ digest }) =>
      this.#origins.get(digest),
    )
    const lost = await mapLimited([...groups], AT_ONCE, async ([origin, some]) => {
      let absent = await this.#fetch(some, origin, signal)
      if (absent.length === 0) return []
      if (origin !== undefined) {
        await rerun(origin.producer)
        // The action may have made other bytes this time, and the worker may be back.
        absent = await this.#fetch(absent, origin, signal)
      }
      for (const ref of absent) {
        this.#origins.delete(ref.digest)
        await store.delete(sha256(placeholderOf(ref)))
      }
      return absent
    })
    return lost.flat()
  }

  /** Returns the files that did not arrive. */
  async #fetch(
    refs: readonly BlobRef[],
    origin: Origin | undefined,
    signal: AbortSignal,
  ): Promise<BlobRef[]> {
    const { store, remote } = this.#deps
    await mapLimited(await findMissingBlobs(store, refs), AT_ONCE, (ref) =>
      remote.obtainFromTree([ref], origin?.tree, signal).catch(ignoreUnavailable),
    )
    const absent = await findMissingBlobs(store, refs)
    if (absent.length > 0 || origin === undefined) return absent
    const wasIncomplete = origin.absent.size > 0
    for (const { digest } of refs) origin.absent.delete(digest)
    // This announces the complete tree, so that the cached result outlasts its worker.
    if (wasIncomplete && origin.absent.size === 0)
      await this.#deps.obtainAll([origin.tree], signal).catch(ignoreUnavailable)
    return []
  }
}
