/** Reads an image from a local archive or layout: plain files, or a container image as tools save it. */
import { createReadStream, existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import {
  ImageTarReader,
  segmentsOf,
  type ImageSink,
  type ImportedImage,
  type ReadLimits,
} from '../../files/image/image-tar-reader.ts'
import { chooseImage, type ImageSelector } from './choose-image.ts'
import { openArchive } from '../../formats/open-archive.ts'
import { savedImages, type ImageFileOpener } from './saved-images.ts'

/** Reads an archive of plain files, or a saved container image, whose layers are then flattened. */
export async function readArchive(
  to: ImageSink,
  source: AsyncIterable<Uint8Array>,
  wanted: ImageSelector,
  limits: ReadLimits = {},
): Promise<ImportedImage> {
  const reader = new ImageTarReader(to, limits)
  const warnings: string[] = []
  const root = await reader.read(openArchive(source), { warn: (text) => warnings.push(text) })
  if (root.size === 0) throw new MeshError('MESH0207', 'the archive is empty')
  const isPacked =
    (root.has('manifest.json') || root.has('oci-layout')) && !root.has('usr') && !root.has('bin')
  if (!isPacked) return { entry: await reader.finish(root), warnings }
  // Drop warnings about how the archive ends: digests prove that a container image is complete.
  return unpackSaved(reader, (path) => reader.open(root, path), wanted)
}

/** Whether the directory is an OCI layout, an unpacked `docker save`, or what skopeo writes to `dir:`. */
export function isImageLayoutDirectory(directory: string): boolean {
  const has = (name: string): boolean => isFile(join(directory, name))
  return has('oci-layout') || (has('manifest.json') && (has('repositories') || has('version')))
}

export function readImageLayout(
  to: ImageSink,
  directory: string,
  wanted: ImageSelector,
): Promise<ImportedImage> {
  return unpackSaved(
    new ImageTarReader(to),
    (path) => {
      const full = join(directory, ...segmentsOf(path))
      return isFile(full) ? streamArchiveFile(full) : undefined
    },
    wanted,
  )
}

async function unpackSaved(
  reader: ImageTarReader,
  open: ImageFileOpener,
  wanted: ImageSelector,
): Promise<ImportedImage> {
  const { image, warnings } = chooseImage(await savedImages(open, wanted.system), wanted)
  const read = await reader.unpack(image)
  return { ...read, warnings: [...warnings, ...read.warnings] }
}

const isFile = (path: string): boolean => existsSync(path) && statSync(path).isFile()

export async function* streamArchiveFile(path: string): AsyncGenerator<Uint8Array> {
  yield* createReadStream(path)
}
