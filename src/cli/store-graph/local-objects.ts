/** Ingests objects from the local Nix or Guix store. */
import { MeshError } from '../../base/errors.ts'
import { ingest } from '../../files/ingest.ts'
import {
  encodeClosure,
  type Closure,
  type EncodedClosure,
  type StoreObject,
} from '../../nix/closure.ts'
import { blobStreamerOf, hashNar } from '../../nix/nar.ts'
import type { Upload } from '../../client/upload/upload.ts'
import type { StoreObjectLocation } from '../../nix/object-plan.ts'
import type { Registration } from './local-store.ts'

export class LocalNixStoreReader {
  readonly #upload: Upload

  constructor(upload: Upload) {
    this.#upload = upload
  }

  /** Streams a blob that was ingested. */
  readonly pour = blobStreamerOf(({ digest }) => {
    const blob = this.#upload.find(digest)
    if (blob === undefined) throw new MeshError('MESH0001', `${digest} was not read here`)
    return blob.open()
  })

  async content(file: string): Promise<Pick<StoreObject, 'entry' | 'nar'>> {
    const entry = await ingest(this.#upload.sink, file)
    return { entry, nar: await hashNar(entry, this.pour) }
  }

  /** Ingests a valid path. `root` is the store's local path prefix. Throws MESH0502 if it was changed since it was registered. */
  async verified(
    root: string,
    { path, narSha256, references }: Registration,
  ): Promise<StoreObject> {
    const { entry, nar } = await this.content(root + path)
    if (nar.sha256 !== narSha256)
      throw new MeshError(
        'MESH0502',
        `${root}${path} has the sha256 ${nar.sha256}, but its store has registered ${narSha256}`,
        {
          hints: [
            `repair it: ${path.startsWith('/gnu/') ? 'guix build --repair' : 'nix-store --repair-path'} ${path}`,
          ],
        },
      )
    return { path, entry, nar, references: references.toSorted() }
  }

  /** Like `verified`, for a plan that finds the references by itself. */
  async registered(root: string, registration: Registration): Promise<StoreObjectLocation> {
    const { path, references } = registration
    const closure = this.encode(new Map([[path, await this.verified(root, registration)]]))
    return { kind: 'local', path, closure, needs: references.filter((other) => other !== path) }
  }

  encode(closure: Closure): EncodedClosure['entry'] {
    const { entry, blobs } = encodeClosure(closure)
    for (const [{ digest }, bytes] of blobs) this.#upload.addBytes(digest, bytes)
    return entry
  }
}
