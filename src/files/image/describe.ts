/** What is told of an image beside its tree: found by looking into it. */
import { MeshError } from '../../base/errors.ts'
import type { ImageOrder } from '../../wire/images/images.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { ReadBlob } from '../materialize.ts'
import { Inside } from './inside.ts'
import { recognise } from './recognise.ts'

export type Described = Pick<
  ImageOrder,
  'digest' | 'size' | 'system' | 'label' | 'sizeBytes' | 'fileCount'
>

/** Systems whose machines also run the programs of another system. */
const WIDE: Readonly<Record<string, string>> = {
  'x86_64-linux': 'i686-linux',
  'aarch64-linux': 'armv7l-linux',
}

/**
 * `system` is the system that the user gave, if any; `declared` counts where neither that nor a program tells it. Throws MESH0203 where the system cannot be determined or the
 * programs are for another one, MESH0207 for an entry that is not a directory.
 */
export async function describeImage(
  read: ReadBlob,
  entry: Entry,
  system: string | undefined,
  declared?: string,
): Promise<Described> {
  if (entry.kind !== 'dir') throw new MeshError('MESH0207', 'an image is a directory')
  const inside = new Inside(read, entry)
  const found = await recognise(inside)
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
  return { digest, size, system: known, label: found.label, ...(await inside.measure()) }
}
