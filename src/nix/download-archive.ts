/** Downloads the bytes of an archive from a binary cache. */
import { request, type Dispatcher } from 'undici'
import { MeshError, messageOf } from '../base/errors.ts'
import { openRedirectingAgent, withoutPassword } from '../io/net/external-http.ts'

const CONNECT_MS = 10_000
/** Idle timeout for a binary cache. */
const SILENT_MS = 60_000
/** After this many tries, a try that receives no bytes fails the download. */
const TRIES_MAX = 3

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

/** Streams an archive as its cache has it. Throws MESH0504. */
export async function* downloadArchive(
  url: string,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const dispatcher = openCache(url)
  try {
    yield* resumed(url, { dispatcher, signal })
  } catch (error) {
    signal.throwIfAborted()
    throw downloadError(url, error)
  } finally {
    await dispatcher.destroy()
  }
}

/** Streams the response body, and resumes it if the connection breaks. */
async function* resumed(
  url: string,
  options: { readonly dispatcher: Dispatcher; readonly signal: AbortSignal },
): AsyncGenerator<Uint8Array> {
  let at = 0
  for (let tries = 1; ; tries++) {
    const before = at
    try {
      const headers = at === 0 ? {} : { range: `bytes=${at}-` }
      const { statusCode, body } = await request(url, { ...options, headers })
      if (statusCode !== 200 && !(statusCode === 206 && at > 0)) {
        await body.dump()
        throw new MeshError('MESH0504', `${withoutPassword(url)}: HTTP status ${statusCode}`)
      }
      // The server may ignore the Range header.
      let skip = statusCode === 200 ? at : 0
      for await (const piece of body as AsyncIterable<Uint8Array>) {
        const rest = piece.subarray(skip)
        skip -= piece.byteLength - rest.byteLength
        at += rest.byteLength
        if (rest.byteLength > 0) yield rest
      }
      return
    } catch (error) {
      if (error instanceof MeshError || options.signal.aborted) throw error
      if (at === before && tries >= TRIES_MAX) throw error
    }
  }
}
