/** Resolves a CID among the inputs of a graph. The daemon downloads a file only if no worker can get it by itself. */
import { hasCode, MeshError } from '../../base/errors.ts'
import { InputSize, type InputSizeQuery } from '../../wire/blobs/blob-size.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Client } from './client.ts'
import { cidNotFoundError, entryOfObject, objectOfCid } from './entry-cid.ts'
import { ignoreNotFound } from './not-found.ts'

const SIZE_HINT =
  'if a worker has a mirror with the file, give its size in bytes: { cid = "…", size = 1234 }'

/** `given` is the size in the graph file. Throws MESH0203 if that is wrong, and MESH0501, MESH0503 or MESH0601. */
export async function inputOfCid(client: Client, text: string, given?: number): Promise<Entry> {
  const object = objectOfCid(text)
  const { digest } = object
  const size =
    (await client.storedSizeOf(digest)) ??
    (await sizeAtWorkers(client, { digest, size: given, isTree: object.kind === 'object' })) ??
    (await downloadedSize(client, digest, given))
  if (size === undefined) throw cidNotFoundError(text, [SIZE_HINT])
  if (given !== undefined && size !== given)
    throw new MeshError('MESH0203', `${text} has ${size} bytes, but its size says ${given}`, {
      hints: [`write size = ${size}, or leave the size out`],
    })
  return entryOfObject(object, size)
}

async function sizeAtWorkers(client: Client, body: InputSizeQuery): Promise<number | undefined> {
  const asking = client.call('POST /api/input-size', InputSize, { body })
  // A submission does not need a reachable root.
  return (await ignoreNotFound(asking, 'MESH0120', 'MESH0505'))?.size ?? undefined
}

/** Falls back on the given size, since a worker that is not connected yet may have a mirror. */
async function downloadedSize(
  client: Client,
  digest: Digest,
  given: number | undefined,
): Promise<number | undefined> {
  try {
    return (await ignoreNotFound(client.sizeOf(digest))) ?? given
  } catch (error) {
    if (!(error instanceof MeshError) || !hasCode(error, 'MESH0501', 'MESH0503')) throw error
    if (given !== undefined) return given
    throw new MeshError(error.code, error.message, {
      cause: error,
      hints: [...error.hints, SIZE_HINT],
    })
  }
}
