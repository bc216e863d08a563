/** Derives an image's metadata from its contents. */
import { MeshError } from '../../base/errors.ts'
import type { PutImageRequest } from '../../wire/images/images.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { ReadBlob } from '../materialize.ts'
import { ImageRootFs } from './image-root-fs.ts'
import { detectImageInfo } from './detect-image-info.ts'

export type ImageDescription = Pick<
  PutImageRequest,
  'digest' | 'size' | 'system' | 'label' | 'sizeBytes' | 'fileCount'
>

/** Systems whose machines also run the programs of another system. */
const WIDE: Readonly<Record<string, string>> = {
  'x86_64-linux': 'i686-linux',
  'aarch64-linux': 'armv7l-linux',
}

/**
 * Describes an image. Its system is the user's `system`, else the detected one, else `declared`. Throws MESH0203 if
 * that is unknown or conflicts with the programs, and MESH0207 if `entry` is not a directory.
 */
export async function describeImage(
  read: ReadBlob,
  entry: Entry,
  system: string | undefined,
  declared?: string,
): Promise<ImageDescription> {
  if (entry.kind !== 'dir') throw new MeshError('MESH0207', 'an image is a directory')
  const rootFs = new ImageRootFs(read, entry)
  const found = await detectImageInfo(rootFs)
  const [first] = found.systems
  const known = system ?? first ?? declared
  if (known === undefined)
    throw new MeshError(
      'MESH0203',
      'the system of the image cannot be detected from its programs (looked for /bin/sh and others)',
      { hints: ['specify it: --system x86_64-linux', 'a layer without programs: --system any'] },
    )
  const runs = [known, WIDE[known] ?? known]
  if (first !== undefined && known !== 'any' && !found.systems.some((one) => runs.includes(one)))
    throw new MeshError(
      'MESH0203',
      `the programs of the image are for ${first}, not for ${known}`,
      {
        hints: ['without --system it is detected', 'a layer for all systems: --system any'],
      },
    )
  const { digest, size } = entry
  return { digest, size, system: known, label: found.label, ...(await rootFs.measure()) }
}
