/** HTTP responses of the binary cache: short texts, and archives with support for resumed downloads. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { writeAndFlush } from '../../io/async/drained.ts'
import type { ChunkConsumer } from '../../nix/archives/nar.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { matchesEtag } from '../../store/http-routes.ts'

export interface Archive {
  /** Undefined if the size is known only after `pour`. */
  readonly sizeBytes: number | undefined
  /** The ETag. Undefined if another download of the URL may have other bytes, so that none can be resumed. */
  readonly tag: string | undefined
  /** The blob that is sent, if there is one. */
  readonly file?: Digest
  readonly pour: (take: ChunkConsumer, offsetBytes?: number) => Promise<void>
}

/** Returns where a range begins. Only open-ended ranges are supported, which clients use to resume a download. */
export function rangeStartOf({ headers }: IncomingMessage): number | undefined {
  const [, first] = /^bytes=(\d+)-$/.exec(headers.range ?? '') ?? []
  return first === undefined ? undefined : Number(first)
}

/** Sends the headers with the first bytes, so that the caller can still respond to an earlier error. */
export async function sendArchive(
  response: ServerResponse,
  request: IncomingMessage,
  { sizeBytes: knownBytes, tag, pour }: Archive,
): Promise<void> {
  const etag = tag && `"${tag}"`
  if (etag !== undefined && matchesEtag(request.headers['if-none-match'], etag))
    return void response.writeHead(304, { etag }).end()
  const isSame = etag !== undefined && (request.headers['if-range'] ?? etag) === etag
  const first = isSame ? rangeStartOf(request) : undefined
  const start = first ?? 0
  // The response to a range must state where the range ends.
  const sizeBytes = knownBytes ?? (first === undefined ? undefined : await measure(pour))
  if (sizeBytes !== undefined && start >= sizeBytes) {
    sendTextResponse(response, request, 416, 'the range begins beyond the end\n', {
      'content-range': `bytes */${sizeBytes}`,
    })
    return
  }
  const begin = (): void => {
    if (response.headersSent) return
    response.writeHead(first === undefined ? 200 : 206, {
      'content-type': 'application/x-nix-nar',
      ...(tag === undefined
        ? { 'cache-control': 'no-cache' }
        : {
            'accept-ranges': 'bytes',
            'cache-control': 'public, max-age=31536000, immutable',
            etag,
          }),
      ...(sizeBytes !== undefined && { 'content-length': sizeBytes - start }),
      ...(first === undefined || sizeBytes === undefined
        ? {}
        : { 'content-range': `bytes ${start}-${sizeBytes - 1}/${sizeBytes}` }),
    })
  }
  if (request.method === 'GET')
    await pour((piece) => {
      begin()
      return writeAndFlush(response, piece)
    }, start)
  begin()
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
