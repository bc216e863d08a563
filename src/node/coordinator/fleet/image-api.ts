/** The coordinator's API for image names: `/api/images`, see wire/images/images.ts. */
import { isDeepStrictEqual } from 'node:util'
import { MeshError } from '../../../base/errors.ts'
import { closestWords } from '../../../base/spelling-suggestions.ts'
import type { ImageJournalRecord, ImageNameTable } from '../../../scheduler/state/images.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { cidOf } from '../../../wire/core/digest.ts'
import {
  DOCKER_HUB_HOST,
  imageNameOf,
  ImageReference,
  hasRegistryHost,
  parseReference,
} from '../../../wire/images/image-reference.ts'
import type { PutImageRequest } from '../../../wire/images/images.ts'
import { IMAGES_MAX, type ImageView, type NamedImage } from '../../../wire/images/images.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import { permissionDeniedError, belongsToPrincipal } from '../../trust/denied.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import { callerNameOf, type UserCall } from '../calls/user-call.ts'
import type { ImageReplicationGoal } from '../blobs/image-goal.ts'

export interface ImageApiDeps {
  readonly images: ImageNameTable
  readonly wallMs: () => number
  /** Journals the change, and resolves once it is on disk. */
  readonly record: (fact: ImageJournalRecord) => Promise<void>
  readonly replicationGoal: Pick<ImageReplicationGoal, 'of'>
  readonly mayUseSecret: (secret: string, user: string) => boolean
  /** This node's system: the default when a reference has been pulled for several systems. */
  readonly system: string
  readonly onChange: () => void
}

/**
 * Throws MESH0603 unless the caller created the image name or may replace images, since other builds depend on it. An
 * image pulled from a registry has no owner.
 */
function mayChange({ by, pulled }: NamedImage, { principal }: UserCall): void {
  if (
    (pulled === undefined && belongsToPrincipal(by, principal)) ||
    hasPermission(principal.roles, 'replaceImages')
  )
    return
  throw permissionDeniedError(principal, 'replaceImages', pulled === undefined ? by : 'a registry')
}

/** A digest names a registry's image, and so does a reference with a host unless an operator has uploaded another. */
const answersTo = (
  { isOfOperator = false }: Pick<NamedImage, 'isOfOperator'>,
  name: string,
): boolean => parseReference(name).digest === undefined && (isOfOperator || !hasRegistryHost(name))

/** Throws MESH0603 or MESH0604 if no build would get the upload by this name. */
function checkUploadName(name: string, isOfOperator: boolean, { principal }: UserCall): void {
  if (answersTo({ isOfOperator }, name)) return
  const hints = ['give the image a plain name, such as tools: mesh image put tools PATH']
  throw parseReference(name).digest === undefined
    ? new MeshError(
        'MESH0603',
        `${principal.user} may not upload ${name}: only an operator may use the name of a registry's image`,
        { hints },
      )
    : new MeshError('MESH0604', `${name} has a digest, and so only its registry can provide it`, {
        hints,
      })
}

const isPulledAs = ({ pulled, reference }: NamedImage, text: string): boolean =>
  pulled !== undefined && reference === text

interface Viewer {
  /** The calling user; absent for the coordinator's internal lookups. */
  readonly principal?: Principal
  readonly system?: string | undefined
}

export class ImageApi {
  readonly #deps: ImageApiDeps

  constructor(deps: ImageApiDeps) {
    this.#deps = deps
  }

  list(viewer: Viewer = {}): ImageView[] {
    // Omit environment variables, so that all images fit in one response.
    return this.#seenBy(viewer).map((image) => this.viewOf({ ...image, env: undefined }))
  }

  /** Returns the image that a build gets for the name, or throws MESH0601 with suggestions. */
  find(name: string, viewer: Viewer = {}): ImageView {
    const named = this.#deps.images.find(imageNameOf(name))
    return this.viewOf(
      this.#found(name, named && answersTo(named, name) ? named : undefined, viewer),
    )
  }

  /** Returns the image uploaded under this name, and whether builds get it instead of a registry's. */
  findPut(name: string): { readonly image: NamedImage; readonly isUsed: boolean } | undefined {
    const image = this.#deps.images.find(imageNameOf(name))
    if (image === undefined || (image.pulled ?? image.pin) !== undefined) return undefined
    return { image, isUsed: answersTo(image, name) }
  }

  async put(name: string, body: PutImageRequest, call: UserCall): Promise<ImageView> {
    const { images, wallMs, record, onChange } = this.#deps
    const { text: known } = parseReference(parseWith(ImageReference, name, 'name of an image'))
    const isOfOperator = hasPermission(call.principal.roles, 'replaceImages')
    checkUploadName(name, isOfOperator, call)
    const stored = imageNameOf(known)
    const { isNew = false, ...order } = body
    const before = images.find(stored)
    if (before?.pin !== undefined)
      throw new MeshError('MESH0604', `${known} is the name of a pin`, {
        hints: ['give the image another name'],
      })
    // The new image would replace or shadow an image pulled from a registry.
    const pulled = before ?? images.list().find((one) => isPulledAs(one, known))
    if (pulled?.pulled !== undefined) mayChange(pulled, call)
    if (isNew && before !== undefined && before.digest !== order.digest)
      throw new MeshError(
        'MESH0604',
        `the image ${known} is ${cidOf(before.digest, 'object')} since version ${before.version}, not ${cidOf(order.digest, 'object')}`,
        { hints: [`give it another name, or replace it: mesh image put ${known} PATH`] },
      )
    if (before === undefined && images.size >= IMAGES_MAX)
      throw new MeshError(
        'MESH0211',
        `${IMAGES_MAX} images and pins have names, and that is the limit`,
        {
          hints: ['see them: mesh image ls', 'remove a name: mesh image rm NAME'],
        },
      )
    const isSame =
      before?.digest === order.digest &&
      before.system === order.system &&
      answersTo(before, name) &&
      isDeepStrictEqual(before.env ?? {}, order.env ?? {})
    // When a node registers an existing image from its configuration, keep that image's environment variables.
    const isKept = isNew && before?.env !== undefined
    if (!isSame && !isKept) {
      if (before !== undefined) mayChange(before, call)
      await record({
        type: 'image-set',
        name: stored,
        ...(known === stored ? {} : { reference: known }),
        ...order,
        ...(isOfOperator && { isOfOperator }),
        version: (before?.version ?? 0) + 1,
        by: callerNameOf(call),
        atWall: wallMs(),
      })
    }
    onChange()
    return this.find(known)
  }

  async remove(name: string, call: UserCall): Promise<ImageView> {
    const { images, wallMs, record, onChange } = this.#deps
    const image = this.#found(name, images.find(imageNameOf(name)), call)
    const view = this.viewOf(image)
    const { reference = image.name } = image
    // Removing a reference removes its images for all systems and logins.
    const isReference = image.pulled !== undefined && name !== image.name
    mayChange(image, call)
    const by = callerNameOf(call)
    for (const one of isReference
      ? images.list().filter((other) => isPulledAs(other, reference))
      : [image])
      await record({ type: 'image-removed', name: one.name, by, atWall: wallMs() })
    onChange()
    return view
  }

  /** Returns whether the viewer may see the image. Private images are hidden, since a digest grants read access. */
  #maySee({ pulled, pin }: NamedImage, { principal }: Viewer): boolean {
    if (pin !== undefined) return false
    if (principal === undefined || pulled?.secret === undefined) return true
    return (
      hasPermission(principal.roles, 'readOthers') ||
      this.#deps.mayUseSecret(pulled.secret, principal.user)
    )
  }

  #seenBy(viewer: Viewer): NamedImage[] {
    return this.#deps.images.list().filter((image) => this.#maySee(image, viewer))
  }

  /** Returns `named` if the viewer may see it, and else the image that was pulled as `name`. */
  #found(name: string, named: NamedImage | undefined, viewer: Viewer): NamedImage {
    if (named !== undefined && this.#maySee(named, viewer)) return named
    const seen = this.#seenBy(viewer)
    const { text } = parseReference(name)
    const pulled = seen.filter((one) => isPulledAs(one, text))
    const image =
      pulled.find(({ system }) => system === (viewer.system ?? this.#deps.system)) ?? pulled[0]
    if (image !== undefined) return image
    const missing = `there is no image ${JSON.stringify(name)}`
    if (hasRegistryHost(name))
      throw new MeshError('MESH0601', `${missing} until it is pulled: mesh image pull ${name}`)
    const names = [...new Set(seen.map((one) => one.reference ?? one.name))]
    const isOfHub = /[:/]/.test(name) && hasRegistryHost(`${DOCKER_HUB_HOST}/${text}`)
    throw new MeshError(
      'MESH0601',
      isOfHub ? `${missing}; that of Docker Hub is ${DOCKER_HUB_HOST}/${text}` : missing,
      {
        hints:
          names.length === 0
            ? ['no image has a name yet: mesh image put NAME PATH']
            : [
                `did you mean ${closestWords(name, names, 3).join(' or ')}?`,
                'list them: mesh image ls',
              ],
      },
    )
  }

  viewOf(image: NamedImage): ImageView {
    const { atWall, ...rest } = image
    const { stores, problem } = this.#deps.replicationGoal.of(image.digest)
    return {
      name: rest.name,
      ...(rest.reference === undefined ? {} : { reference: rest.reference }),
      digest: rest.digest,
      size: rest.size,
      cid: cidOf(rest.digest, 'object'),
      system: rest.system,
      label: rest.label,
      sizeBytes: rest.sizeBytes,
      fileCount: rest.fileCount,
      ...(rest.env === undefined ? {} : { env: rest.env }),
      from: rest.from,
      ...(rest.pulled === undefined ? {} : { pulled: rest.pulled }),
      version: rest.version,
      by: rest.by,
      at: new Date(atWall).toISOString(),
      stores: [...stores],
      ...(problem === undefined ? {} : { problem }),
    }
  }
}
