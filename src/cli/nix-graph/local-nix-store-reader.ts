/** Ingests objects from the local Nix or Guix store. */
import { lstatSync } from 'node:fs'
import { isDeepStrictEqual } from 'node:util'
import { MeshError } from '../../base/errors.ts'
import {
  fileIdentityOf,
  hashFile,
  hashingSink,
  ingest,
  type FileIdentity,
} from '../../files/ingest.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import {
  encodeClosure,
  type Closure,
  type EncodedClosure,
  type NixObject,
} from '../../nix/archives/closure.ts'
import { blobStreamerOf, hashNar } from '../../nix/archives/nar.ts'
import type { Upload } from '../../client/upload/upload.ts'
import type { NixObjectLocation } from '../../nix/graphs/object-plan.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { KnownContents } from './known-contents.ts'
import type { Registration } from './local-nix-store.ts'

export class LocalNixStoreReader {
  readonly #upload: Upload
  readonly #known: KnownContents

  constructor(upload: Upload, known: KnownContents) {
    this.#upload = upload
    this.#known = known
  }

  /** Streams a blob that was ingested. */
  readonly pour = blobStreamerOf(({ digest }) => {
    const blob = this.#upload.find(digest)
    if (blob === undefined) throw new MeshError('MESH0001', `${digest} was not read here`)
    return blob.open({ reusesBuffer: true })
  })

  async content(file: string): Promise<Pick<NixObject, 'entry' | 'nar'>> {
    const entry = await ingest(this.#upload.sink, file)
    return { entry, nar: await hashNar(entry, this.pour) }
  }

  /** Like `content`, but it reads only what has changed since a path with this hash was verified. */
  async #contentWith(narSha256: string, file: string): Promise<Pick<NixObject, 'entry' | 'nar'>> {
    const known = this.#known.find(narSha256)
    const files = new Map<FileIdentity, Digest>()
    let isRecordCurrent = true
    const hash: typeof hashFile = async (path) => {
      const stat = known && ifAccessible(() => lstatSync(path, { bigint: true }))
      const identity = stat === undefined ? '' : fileIdentityOf(stat)
      const digest = known?.files.get(identity)
      if (digest === undefined) isRecordCurrent = false
      const hashed =
        digest === undefined
          ? await hashFile(path)
          : { ref: { digest, size: Number(stat?.size) }, identity }
      files.set(hashed.identity, hashed.ref.digest)
      return hashed
    }
    const entry = await ingest(
      hashingSink((blob) => this.#upload.add(blob), hash),
      file,
    )
    const nar =
      known !== undefined && isDeepStrictEqual(entry, known.entry)
        ? known.nar
        : await hashNar(entry, this.pour)
    if (nar.sha256 === narSha256 && !isRecordCurrent) this.#known.keep({ entry, nar, files })
    return { entry, nar }
  }

  /** Ingests a valid path. `root` is the store's local path prefix. Throws MESH0502 if it was changed since it was registered. */
  async verified(root: string, { path, narSha256, references }: Registration): Promise<NixObject> {
    const { entry, nar } = await this.#contentWith(narSha256, root + path)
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
  async registered(root: string, registration: Registration): Promise<NixObjectLocation> {
    const object = await this.verified(root, registration)
    const { path, references } = object
    const closure = this.encode(new Map([[path, object]]))
    return { kind: 'local', path, closure, needs: references.filter((other) => other !== path) }
  }

  encode(closure: Closure): EncodedClosure['entry'] {
    const { entry, blobs } = encodeClosure(closure)
    for (const [{ digest }, bytes] of blobs) this.#upload.addBytes(digest, bytes)
    return entry
  }
}
