/** Downloads the bytes of an archive from a binary cache, with at least the retries of Nix. */
import { request, type Dispatcher } from 'undici'
import { sleep, type Clock } from '../base/clock.ts'
import { MeshError, messageOf } from '../base/errors.ts'
import { openRedirectingAgent, withoutPassword } from '../io/net/external-http.ts'
import { decodedBodyOf, contentEncodingOf } from './content-encoding.ts'
import type { NarInfo } from './narinfo.ts'

const CONNECT_MS = 10_000
/** Idle timeout for a binary cache. */
const SILENT_MS = 60_000
/** The pause after a try that has brought no new bytes. It doubles with each such try in a row. */
const FIRST_PAUSE_MS = 250
/** Maximum number of such pauses. A cache that says it is busy gets more, since newer versions of Nix wait longer for it. */
const PAUSES_MAX = { failed: 5, busy: 8 } as const
const RETRY_AFTER_MS_MAX = 60_000

export const openCache = (url: string): Dispatcher =>
  openRedirectingAgent(url, {
    connectMs: CONNECT_MS,
    headersTimeout: SILENT_MS,
    bodyTimeout: SILENT_MS,
  })

export const downloadError = (url: string, cause: unknown): MeshError =>
  cause instanceof MeshError && cause.code !== 'MESH0210'
    ? cause
    : new MeshError('MESH0504', `${withoutPassword(url)}: ${messageOf(cause)}`, { cause })

type Wanted = Pick<NarInfo, 'url' | 'compression'>

class StatusError extends Error {
  readonly isTransient: boolean
  readonly isBusy: boolean
  readonly retryAfterMs: number

  constructor({ statusCode: status, headers }: Dispatcher.ResponseData) {
    super(`HTTP status ${status}`)
    this.isBusy = status === 429 || status === 503
    this.isTransient =
      this.isBusy || status === 408 || (status >= 500 && ![501, 505, 511].includes(status))
    this.retryAfterMs = Math.min(RETRY_AFTER_MS_MAX, 1000 * Number(headers['retry-after']) || 0)
  }
}

/** Streams an archive as its cache has it, and resumes it if the connection breaks. Throws MESH0504. */
export async function* downloadArchive(
  clock: Clock,
  wanted: Wanted,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const dispatcher = openCache(wanted.url)
  const progress = { atBytes: 0, mayUseRange: true }
  let pauseCount = 0
  try {
    for (;;) {
      const beforeBytes = progress.atBytes
      try {
        return yield* rest(wanted, progress, { dispatcher, signal })
      } catch (error) {
        const status = error instanceof StatusError ? error : undefined
        if (signal.aborted || status?.isTransient === false) throw error
        if (progress.atBytes > beforeBytes) pauseCount = 0
        else {
          if (pauseCount >= PAUSES_MAX[status?.isBusy === true ? 'busy' : 'failed']) throw error
          const pauseMs = FIRST_PAUSE_MS * 2 ** pauseCount++
          await sleep(clock, Math.max(pauseMs, status?.retryAfterMs ?? 0), signal)
        }
      }
    }
  } catch (error) {
    signal.throwIfAborted()
    throw downloadError(wanted.url, error)
  } finally {
    await dispatcher.destroy()
  }
}

/** Streams what one response has beyond `progress.atBytes`. */
async function* rest(
  { url, compression }: Wanted,
  progress: { atBytes: number; mayUseRange: boolean },
  options: { readonly dispatcher: Dispatcher; readonly signal: AbortSignal },
): AsyncGenerator<Uint8Array> {
  const isRange = progress.atBytes > 0 && progress.mayUseRange
  const headers = isRange ? { range: `bytes=${progress.atBytes}-` } : {}
  const response = await request(url, { ...options, headers })
  if (response.statusCode !== 200 && !(response.statusCode === 206 && isRange)) {
    await response.body.dump()
    throw new StatusError(response)
  }
  // Some servers name the archive's own compression as its encoding.
  const isEncoded = ![undefined, compression].includes(contentEncodingOf(response))
  // A server may ignore the range, or send it with the status 200.
  const asked = String(response.statusCode === 206 ? progress.atBytes : 0)
  const [, first = asked] = /^bytes (\d+)-/.exec(String(response.headers['content-range'])) ?? []
  let skipBytes = progress.atBytes - Number(first)
  if (isEncoded || skipBytes < 0) progress.mayUseRange = false
  if (!progress.mayUseRange && first !== '0') {
    await response.body.dump()
    throw new Error(`its range from byte ${first} cannot be used`)
  }
  const body: AsyncIterable<Uint8Array> = isEncoded ? decodedBodyOf(response) : response.body
  for await (const piece of body) {
    const fresh = piece.subarray(skipBytes)
    skipBytes -= piece.byteLength - fresh.byteLength
    progress.atBytes += fresh.byteLength
    if (fresh.byteLength > 0) yield fresh
  }
}
