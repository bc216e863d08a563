/** Reserves the space of a stream whose size is unknown, so that one which cannot fit evicts nothing. */
import { diskBytesOf } from '../../base/blocks.ts'
import type { SpaceManager } from '../retention/space-manager.ts'

/**
 * Passes the stream on, and reserves its space at the end; until then it lies beside the quota, as a build's outputs do.
 * It reserves earlier once it exceeds what an eviction can free, which throws MESH0503, or if the disk itself gets short.
 */
export async function* reserveStream(
  manager: Pick<SpaceManager, 'reserve' | 'space'>,
  source: AsyncIterable<Uint8Array>,
  reservations: DisposableStack,
): AsyncGenerator<Uint8Array> {
  let [sizeBytes, coveredBytes] = [0, 0]
  const cover = async (): Promise<void> => {
    const moreBytes = diskBytesOf(sizeBytes) - coveredBytes
    if (moreBytes > 0) reservations.use(await manager.reserve(moreBytes))
    coveredBytes += moreBytes
  }
  for await (const bytes of source) {
    sizeBytes += bytes.byteLength
    const { writeBytesMax, freeBytes, reservedBytes } = manager.space()
    // The bytes that are written may already be missing from the free space, and must fit into it once more.
    const openBytesMax = Math.min(writeBytesMax, (freeBytes - reservedBytes) / 2)
    if (sizeBytes - coveredBytes > openBytesMax) await cover()
    yield bytes
  }
  await cover()
}
