/** Uploads one big blob to a node. After a lost connection the upload resumes where it stopped, in the same call or in the next one. */
import { backoffMs } from '../../base/backoff.ts'
import { sleep } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { BatchUploadResponse, RESUMABLE_UPLOAD_BYTES_MIN } from '../../wire/api/api.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { Client } from '../api/client.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

/** How long to retry after a lost connection. The timeout resets whenever the upload makes progress. */
const PATIENCE_MS = 120_000
const RETRY = { firstMs: 500, maxMs: 10_000 } as const
/** Retryable errors: the node is offline, stopping or unresponsive, or expects a different offset. */
const PASSING: ReadonlySet<string> = new Set(['MESH0101', 'MESH0108', 'MESH0120', 'MESH0604'])

/** Uploads a blob, resuming after lost connections. Each call of `open` must start at the first byte. */
export async function uploadBlob(
  client: Client,
  ref: BlobRef,
  open: () => AsyncIterable<Uint8Array>,
): Promise<void> {
  const { clock, random } = client.context
  const put = { method: 'PUT', contentType: 'application/octet-stream' } as const
  const first = ref.size < RESUMABLE_UPLOAD_BYTES_MIN ? undefined : await askWhere(client, ref)
  if (first === undefined) {
    await client.json(BatchUploadResponse, uploadPath(ref), {
      ...put,
      body: open,
      contentLength: ref.size,
    })
    return
  }
  let startBytes: number = first
  let lostAtMs: number | undefined
  for (let attempt = 1; ; attempt++) {
    const from = startBytes
    try {
      await client.json(BatchUploadResponse, uploadPath(ref), {
        ...put,
        body: () => after(open(), from),
        contentLength: ref.size - from,
        contentRange: `bytes ${from}-${ref.size - 1}/${ref.size}`,
        isTriedOnce: true,
      })
      return
    } catch (error) {
      if (!isPassing(error)) throw error
      lostAtMs ??= clock.nowMs()
      if (clock.nowMs() - lostAtMs >= PATIENCE_MS) throw givenUp(error, from)
    }
    await sleep(clock, backoffMs(random, attempt, RETRY))
    startBytes = await askWhere(client, ref).then(
      (bytes = 0) => bytes,
      () => from, // the node is still offline; the next attempt reports the error
    )
    if (startBytes > from) [attempt, lostAtMs] = [0, undefined]
  }
}

const isPassing = (error: unknown): boolean => error instanceof MeshError && PASSING.has(error.code)

const givenUp = (cause: unknown, sentBytes: number): MeshError =>
  new MeshError(
    'MESH0101',
    `the node did not come back within ${PATIENCE_MS / 1000} s: ${messageOf(cause)}`,
    {
      cause,
      hints: [`run the command again: it resumes after the first ${formatSize(sentBytes)}`],
    },
  )

const uploadPath = ({ digest }: BlobRef): string => pathOf('PUT /cas/{hex}', { id: digest })

/** Returns how many bytes of the blob the node has received. */
async function askWhere(client: Client, ref: BlobRef): Promise<number | undefined> {
  const answer = await client.json(BatchUploadResponse, uploadPath(ref), {
    method: 'PUT',
    body: new Uint8Array(),
    contentType: 'application/octet-stream',
    contentRange: `bytes */${ref.size}`,
  })
  return answer.received
}

async function* after(
  pieces: AsyncIterable<Uint8Array>,
  skippedBytes: number,
): AsyncGenerator<Uint8Array> {
  let left = skippedBytes
  for await (const piece of pieces) {
    if (left < piece.byteLength) yield piece.subarray(left)
    left = Math.max(0, left - piece.byteLength)
  }
}
