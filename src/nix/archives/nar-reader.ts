/** Unpacks a NAR (Nix archive) into a store. */
import assert from 'node:assert/strict'
import { MeshError } from '../../base/errors.ts'
import type { UnpackedNar } from '../../files/threads/unpack-job.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { NarHashAndSize } from './nar.ts'

/** The part of a blob store that takes archives. */
export interface NarReceiver {
  putMany(
    source: AsyncIterable<Uint8Array>,
    options: { readonly format: 'nar'; readonly sizeBytes?: number },
  ): Promise<UnpackedNar | undefined>
}

/** Throws MESH0210 for a non-canonical NAR or trailing bytes. */
export async function readNar(
  source: AsyncIterable<Uint8Array>,
  store: NarReceiver,
): Promise<Entry> {
  return (await readMeasuredNar(source, store)).entry
}

/** Like `readNar`, and also returns the archive's hash and size. */
export async function readMeasuredNar(
  source: AsyncIterable<Uint8Array>,
  store: NarReceiver,
): Promise<{ readonly entry: Entry; readonly nar: NarHashAndSize }> {
  const unpacked = await store.putMany(source, { format: 'nar' })
  assert(unpacked !== undefined)
  const { entry, sha256, sizeBytes } = unpacked
  return { entry, nar: { sha256, sizeBytes } }
}

/** Like `readNar`, but throws MESH0502 if the hash or size differs from `nar`. `where` names the source. */
export async function readVerifiedNar(
  source: AsyncIterable<Uint8Array>,
  store: NarReceiver,
  { nar, where }: { readonly nar: NarHashAndSize; readonly where: string },
): Promise<Entry> {
  async function* limited(): AsyncGenerator<Uint8Array> {
    let left = nar.sizeBytes
    for await (const piece of source) {
      if ((left -= piece.byteLength) < 0)
        throw new MeshError(
          'MESH0502',
          `${where} has more than the expected ${nar.sizeBytes} bytes`,
        )
      yield piece
    }
  }
  const unpacked = await store.putMany(limited(), { format: 'nar', sizeBytes: nar.sizeBytes })
  assert(unpacked !== undefined)
  const { entry, sha256, sizeBytes } = unpacked
  if (sha256 !== nar.sha256)
    throw new MeshError('MESH0502', `${where} has the sha256 ${sha256}, expected ${nar.sha256}`)
  if (sizeBytes !== nar.sizeBytes)
    throw new MeshError('MESH0502', `${where} has ${sizeBytes} bytes, expected ${nar.sizeBytes}`)
  return entry
}
