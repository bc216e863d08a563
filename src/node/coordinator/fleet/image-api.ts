/** The coordinator's API for image names: `/api/images`, see wire/images.ts. */
import { isDeepStrictEqual } from 'node:util'
import { MeshError } from '../../../base/errors.ts'
import { nearestOf } from '../../../base/nearest.ts'
import type { ImageFact, Images } from '../../../scheduler/state/images.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { cidOf } from '../../../wire/digest.ts'
import { imageNameOf, ImageReference, parseReference } from '../../../wire/image-reference.ts'
import { ImageOrder, IMAGES_MAX, type ImageView, type NamedImage } from '../../../wire/images.ts'
import { may } from '../../../wire/trust/roles.ts'
import { denied, isOf } from '../../trust/denied.ts'
import { bodyOf, byOf, type UserCall } from '../calls/user-call.ts'
import type { ImageController } from '../blobs/image-controller.ts'

export interface ImageApiDeps {
  readonly images: Images
  readonly wallMs: () => number
  /** Resolves when the fact is on disk. */
  readonly record: (fact: ImageFact) => Promise<void>
  readonly keeper: Pick<ImageController, 'of'>
  /** Called after each change. */
  readonly onChange: () => void
}

/** Builds elsewhere go by the name: who did not give it needs more to change what it means. Throws MESH0603. */
function mayChange({ by }: { readonly by: string }, { principal }: UserCall): void {
  if (isOf(by, principal) || may(principal.roles, 'replaceImages')) return
  throw denied(principal, 'replaceImages', by)
}

export class ImageApi {
  readonly #deps: ImageApiDeps

  constructor(deps: ImageApiDeps) {
    this.#deps = deps
  }

  list(): ImageView[] {
    // With their variables, all images would not fit into one answer.
    return this.#deps.images.list().map((image) => this.#view({ ...image, env: undefined }))
  }

  /** Throws MESH0601 with the nearest names. */
  find(name: string): ImageView {
    return this.#view(this.#found(name))
  }

  async put(name: string, call: UserCall): Promise<ImageView> {
    const { images, wallMs, record, onChange } = this.#deps
    const { text: known } = parseReference(parseWith(ImageReference, name, 'name of an image'))
    const stored = imageNameOf(known)
    const { isNew = false, ...order } = parseWith(ImageOrder, bodyOf(call), 'image')
    const before = images.find(stored)
    if (isNew && before !== undefined && before.digest !== order.digest)
      throw new MeshError(
        'MESH0604',
        `the image ${known} is ${cidOf(before.digest, 'object')} since version ${before.version}, not ${cidOf(order.digest, 'object')}`,
        { hints: [`give it another name, or replace it: mesh image put ${known} PATH`] },
      )
    if (before === undefined && images.size >= IMAGES_MAX)
      throw new MeshError('MESH0211', `${IMAGES_MAX} images have names, and that is the limit`, {
        hints: ['see them: mesh image ls', 'remove a name: mesh image rm NAME'],
      })
    const isSame =
      before?.digest === order.digest &&
      before.system === order.system &&
      isDeepStrictEqual(before.env ?? {}, order.env ?? {})
    // A node that declares the same files does not take the variables of the image away.
    const isKept = isNew && before?.env !== undefined
    if (!isSame && !isKept) {
      if (before !== undefined) mayChange(before, call)
      await record({
        type: 'image-set',
        name: stored,
        ...(known === stored ? {} : { reference: known }),
        ...order,
        version: (before?.version ?? 0) + 1,
        by: byOf(call),
        atWall: wallMs(),
      })
    }
    onChange()
    return this.find(known)
  }

  async remove(name: string, call: UserCall): Promise<ImageView> {
    const { wallMs, record, onChange } = this.#deps
    const view = this.find(name)
    mayChange(view, call)
    const by = byOf(call)
    await record({ type: 'image-removed', name: view.name, by, atWall: wallMs() })
    onChange()
    return view
  }

  #found(name: string): NamedImage {
    const { images } = this.#deps
    const image = images.find(imageNameOf(name))
    if (image !== undefined) return image
    const names = images.list().map((one) => one.reference ?? one.name)
    throw new MeshError('MESH0601', `there is no image ${JSON.stringify(name)}`, {
      hints:
        names.length === 0
          ? ['no image has a name yet: mesh image put NAME PATH']
          : [`did you mean ${nearestOf(name, names, 3).join(' or ')}?`, 'list them: mesh image ls'],
    })
  }

  #view(image: NamedImage): ImageView {
    const { atWall, ...rest } = image
    const { stores, problem } = this.#deps.keeper.of(image.digest)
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
      version: rest.version,
      by: rest.by,
      at: new Date(atWall).toISOString(),
      stores: [...stores],
      ...(problem === undefined ? {} : { problem }),
    }
  }
}
