/** Wires up a node's store objects of Nix and Guix, and the binary cache that serves them. */
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { BackgroundTasks } from '../../base/background-tasks.ts'
import type { FileWorkers } from '../../files/threads/file-workers.ts'
import { narAssembler } from '../../gateway/nix/archive-threads.ts'
import { Archives } from '../../gateway/nix/archives.ts'
import { binaryCache } from '../../gateway/nix/binary-cache.ts'
import type { NarinfoSigningKeys } from '../../gateway/nix/cache-key.ts'
import { KeptArchives } from '../../gateway/nix/kept-archives.ts'
import { ServedObjects } from '../../gateway/nix/served-objects.ts'
import { NixObjects, type NixObjectsDeps } from '../../gateway/nix/nix-objects.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { FsLayout } from '../../store/fs/layout.ts'
import { fetchNar, unpackStoredArchive } from '../../worker/inputs/fetch-nar.ts'

interface Deps extends Omit<NixObjectsDeps, 'fetchNar' | 'kept' | 'unpack' | 'assemble'> {
  readonly log: Logger
  readonly tasks: BackgroundTasks
  readonly store: FsBlobStore
  readonly workers: FileWorkers
  readonly chunks: ChunkIndex
  readonly keys: NarinfoSigningKeys
  /** Aborts when the node stops. */
  readonly signal: AbortSignal
}

export interface NixCache extends AsyncDisposable {
  readonly objects: NixObjects
  readonly serve: ReturnType<typeof binaryCache>
}

/** `data` is the node's data directory. */
export function openNixCache(deps: Deps, data: string): NixCache {
  const { store, workers, signal } = deps
  const { blobs, temporary } = new FsLayout(join(data, 'store'))
  const kept = new KeptArchives(deps, join(data, 'archives'))
  const objects = new NixObjects({
    ...deps,
    kept,
    assemble: narAssembler(workers, blobs),
    fetchNar: (info) => fetchNar(deps, info, signal),
    async unpack(archive, object) {
      try {
        return await unpackStoredArchive(store, archive, object)
      } catch (error) {
        store.suspect(archive.digest)
        throw error
      }
    },
  })
  const archives = new Archives({ ...deps, objects, kept, temporary })
  const served = new ServedObjects({ ...deps, objects })
  return {
    objects,
    serve: binaryCache({ ...deps, objects, archives, kept, served }),
    [Symbol.asyncDispose]: () => served[Symbol.asyncDispose](),
  }
}
