/** Looks into a store directory that is not open. */
import { join } from 'node:path'
import { EMPTY_DIGEST } from '../../wire/core/digest.ts'
import { FsLayout, readdirOrEmpty } from './layout.ts'

/** Whether the store has neither pins nor blobs, except the empty blob. */
export async function isStoreEmpty(directory: string): Promise<boolean> {
  const { pins, blobs } = new FsLayout(directory)
  for (const prefix of await readdirOrEmpty(blobs))
    if ((await readdirOrEmpty(join(blobs, prefix))).some((name) => name !== EMPTY_DIGEST))
      return false
  return (await readdirOrEmpty(pins)).length === 0
}
