/** HTTP responses of the binary cache: short texts, and archives with support for resumed downloads. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { writeAndFlush } from '../../io/async/drained.ts'
import type { ChunkConsumer } from '../../nix/nar.ts'

export interface Archive {
  /** Undefined if the size is known only after `pour`. */
  readonly sizeBytes: number | undefined
  /** The ETag. */
  readonly tag: string
  readonly pour: (take: ChunkConsumer) => Promise<void>
}

export async function sendArchive(
  response: ServerResponse,
  request: IncomingMessage,
  { sizeBytes: knownBytes, tag, pour }: Archive,
): Promise<void> {
  // Only open-ended ranges are supported, which clients use to resume a download.
  const [, first] = /^bytes=(\d+)-$/.exec(request.headers.range ?? '') ?? []
  const start = Number(first ?? 0)
  // The response to a range must state where the range ends.
  const sizeBytes = knownBytes ?? (first === undefined ? undefined : await measure(pour))
  if (sizeBytes !== undefined && start >= sizeBytes) {
    sendTextResponse(response, request, 416, 'the range begins beyond the end\n', {
      'content-range': `bytes */${sizeBytes}`,
    })
    return
  }
  response.writeHead(first === undefined ? 200 : 206, {
    'accept-ranges': 'bytes',
    'cache-control': 'public, max-age=31536000, immutable',
    'content-type': 'application/x-nix-nar',
    ...(sizeBytes !== undefined && { 'content-length': sizeBytes - start }),
    ...(first === undefined || sizeBytes === undefined
      ? {}
      : { 'content-range': `bytes ${start}-${sizeBytes - 1}/${sizeBytes}` }),
    etag: `"${tag}"`,
  })
  if (request.method === 'GET') {
    let at = 0
    await pour(async (piece) => {
      const rest = piece.subarray(Math.max(0, start - at))
      at += piece.byteLength
      if (rest.byteLength > 0) await writeAndFlush(response, rest)
    })
  }
  response.end()
}

async function measure(pour: Archive['pour']): Promise<number> {
  let sizeBytes = 0
  await pour(async (piece) => void (sizeBytes += piece.byteLength))
  return sizeBytes
}

export function sendTextResponse(
  response: ServerResponse,
  request: IncomingMessage,
  status: number,
  text: string,
  headers: Readonly<Record<string, string>> = {},
): void {
  const body = Buffer.from(text)
  response.writeHead(status, {
    // Keep clients from caching a miss, since the object may be built a moment later.
    'cache-control': 'no-cache',
    'content-type': 'text/plain; charset=utf-8',
    'content-length': body.byteLength,
    ...headers,
  })
  response.end(request.method === 'HEAD' ? undefined : body)
}
