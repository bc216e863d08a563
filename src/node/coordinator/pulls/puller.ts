/** Brings one pulled image up to date with its registry, and downloads only what the mesh does not have. */
import { deadline } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { formatTimeLimit } from '../../../base/units.ts'
import { Repository, type RepositoryDeps } from '../../../store/registry/repository.ts'
import { resolveImage, type ResolvedImage } from '../../../store/registry/resolve-image.ts'
import { storeImage, type StoreImageDeps } from '../../../store/registry/store-image.ts'
import type { PullProgress } from '../../../wire/images/image-pull.ts'
import { pulledImageNameOf, type RegistryReference } from '../../../wire/images/image-reference.ts'
import type { NamedImage } from '../../../wire/images/images.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { PulledImage, PulledImages } from './pulled-images.ts'
import type { RegistryAccess } from './registry-access.ts'

/** Maximum number of concurrent downloads, each of which has its image's tree in memory. Others queue in order. */
const DOWNLOADS_MAX = 2
/** Timeout of a pull, including its time in the queue. */
const PULL_MS = 2 * 60 * 60_000

export interface ImagePullerDeps extends RepositoryDeps, StoreImageDeps {
  readonly pulled: PulledImages
  readonly audit: Pick<AuditLog, 'add'>
  readonly self: () => NamedImage['from']
}

export interface ImagePullSpec {
  readonly name: string
  readonly reference: RegistryReference
  readonly system: string
  readonly access: RegistryAccess
  /** The first user who requested the pull. */
  readonly by: string
}

type Files = Pick<
  NamedImage,
  'digest' | 'size' | 'system' | 'label' | 'sizeBytes' | 'fileCount' | 'env' | 'from'
>
type Running = { readonly progress: PullProgress; readonly signal: AbortSignal }

export class ImagePuller {
  readonly #deps: ImagePullerDeps
  #downloadCount = 0
  /** Queued downloads, bounded by the caller's limit on pulls. */
  readonly #waiting: (() => void)[] = []

  constructor(deps: ImagePullerDeps) {
    this.#deps = deps
  }

  /** Pulls and journals the image; returns warnings. Throws MESH0211, MESH0503, MESH0508-0509 and MESH0608-0610. */
  async pull(wanted: ImagePullSpec, { progress, signal }: Running): Promise<readonly string[]> {
    const late = (): Error =>
      new MeshError('MESH0508', `the pull took longer than ${formatTimeLimit(PULL_MS)}`)
    using limit = deadline(this.#deps.clock, PULL_MS, late, signal)
    const ended = new AbortController()
    try {
      return await this.#pull(wanted, {
        progress,
        signal: AbortSignal.any([limit.signal, ended.signal]),
      })
    } catch (error) {
      signal.throwIfAborted()
      throw aboutImage(error, wanted.reference.text)
    } finally {
      ended.abort()
    }
  }

  async #pull(wanted: ImagePullSpec, running: Running): Promise<readonly string[]> {
    const { pulled } = this.#deps
    const { reference, system, access } = wanted
    const repository = new Repository(this.#deps, access.place, running.signal)
    const known = pulled.find(wanted.name)

    const digest = reference.digest ?? (known && (await repository.digestOf(reference.tag)))
    // The registry has not authorized this user for the digest, so reuse only images with the same login or none.
    const same = await this.#complete(
      wanted,
      (image) =>
        image.pulled.digest === digest &&
        // Compare stored names, which encode the requested platform. The image's `system` is only detected from binaries.
        image.name === pulledImageNameOf(image.reference ?? '', system, image.pulled.secret) &&
        [undefined, access.secret].includes(image.pulled.secret),
    )
    if (same !== undefined) {
      if (same !== known) await this.#name(wanted, same, same.pulled)
      return []
    }

    const image = await resolveImage(repository, { ...reference, system })
    const origin = { digest: image.digest, config: image.id }
    // Reuse is safe: the image config lists all layer digests, and the registry has just authorized this login.
    const equal = await this.#complete(wanted, (one) => one.pulled.config === image.id)
    if (equal === undefined) return this.#download(wanted, image, running)
    if (equal !== known || known.pulled.digest !== image.digest)
      await this.#name(wanted, equal, origin)
    return []
  }

  /** Finds a matching image of the same repository whose files the mesh has, and prefers the one with the wanted name. */
  async #complete(
    { name, reference }: ImagePullSpec,
    isSuch: (image: PulledImage) => boolean,
  ): Promise<PulledImage | undefined> {
    const { pulled } = this.#deps
    const such = pulled.ofRepository(reference.repository).filter(isSuch)
    const image = such.find((one) => one.name === name) ?? such[0]
    return image !== undefined && (await pulled.isComplete(image)) ? image : undefined
  }

  async #download(
    wanted: ImagePullSpec,
    image: ResolvedImage,
    running: Running,
  ): Promise<readonly string[]> {
    Object.assign(running.progress, { step: 'waiting', totalBytes: image.packedBytes })
    using _ = await this.#turn()
    using stored = await storeImage(this.#deps, image, running)
    const { peerId, name } = this.#deps.self()
    await this.#name(
      wanted,
      { ...stored.described, from: { peerId, name } },
      { digest: image.digest, config: image.id },
    )
    return stored.warnings
  }

  /** Waits for a download slot. Needs no signal: running downloads end on the same abort or their own timeout. */
  async #turn(): Promise<Disposable> {
    if (this.#downloadCount < DOWNLOADS_MAX) this.#downloadCount += 1
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    return {
      [Symbol.dispose]: () => {
        const next = this.#waiting.shift()
        if (next === undefined) this.#downloadCount -= 1
        else next()
      },
    }
  }

  async #name(
    { name, reference, access: { secret }, by }: ImagePullSpec,
    { digest, size, system, label, sizeBytes, fileCount, env, from }: Files,
    origin: { readonly digest: string; readonly config: string },
  ): Promise<void> {
    await this.#deps.pulled.set({
      name,
      reference: reference.text,
      digest,
      size,
      system,
      label,
      sizeBytes,
      fileCount,
      from,
      by,
      ...(env === undefined ? {} : { env }),
      pulled: {
        digest: origin.digest,
        config: origin.config,
        ...(secret === undefined ? {} : { secret }),
      },
    })
    await this.#deps.audit.add({ by, did: 'image pull', to: reference.text, note: origin.digest })
  }
}

/** Adds the image reference to an error, and attributes archive format errors to the registry. */
function aboutImage(error: unknown, reference: string): unknown {
  if (!(error instanceof MeshError)) return error
  const message = `${reference} cannot be pulled: ${error.message}`
  if (error.code !== 'MESH0207' && error.code !== 'MESH0210')
    return new MeshError(error.code, message, { hints: error.hints })
  return new MeshError('MESH0509', message, {
    hints: [
      'nothing of it was kept; push the image to the registry again, as an OCI or Docker v2 image',
    ],
  })
}
