/** Reads the layers of an image, each once, and checks them before and after decompression. */
import { MeshError } from '../../base/errors.ts'
import { openArchive, type ArchiveOptions } from '../../formats/open-archive.ts'
import { DigestVerifyingStream } from './content.ts'
import type { ContainerImage } from './manifests.ts'

/**
 * Passes each layer's tar stream to `take`, lowest first. Layers are verified afterwards, so the caller must discard
 * everything if this rejects. Throws MESH0207.
 */
export async function readLayers(
  { layers, diffIds }: ContainerImage,
  options: ArchiveOptions,
  take: (tar: AsyncIterable<Uint8Array>) => Promise<void>,
): Promise<void> {
  if (layers.length !== diffIds.length)
    throw new MeshError(
      'MESH0207',
      `the image is damaged: its manifest has ${layers.length} layers, and its config has ${diffIds.length}`,
    )
  for (const [at, layer] of layers.entries()) {
    const packed = new DigestVerifyingStream(layer.open(), layer)
    const what = `the content of ${layer.what}`
    const tar = new DigestVerifyingStream(openArchive(packed, options), {
      what,
      digest: diffIds[at],
    })
    try {
      await take(tar)
    } catch (error) {
      if (!(error instanceof MeshError) || error.code !== 'MESH0207') throw error
      // Report a digest mismatch in preference to the parse error that it caused.
      await packed.finish()
      const { code, message, hints } = error
      throw new MeshError(code, `${layer.what}: ${message}`, { hints, cause: error })
    }
    await packed.finish()
    await tar.finish()
  }
}
