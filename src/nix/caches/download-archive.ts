/** Downloads the bytes of an archive from a binary cache. */
import { request, type Dispatcher } from 'undici'
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { openRedirectingAgent, withoutPassword } from '../../io/net/external-http.ts'
import { decodedBodyOf, contentEncodingOf } from '../archives/content-encoding.ts'
import type { NarInfo } from './narinfo.ts'
import { resumedDownload, type Download } from '../../io/net/resumed-download.ts'

const CONNECT_MS = 10_000
/** Idle timeout for a binary cache. */
const SILENT_MS = 60_000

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

/** Streams an archive as its cache has it, and resumes it if the connection breaks. Throws MESH0504. */
export async function* downloadArchive(
  clock: Clock,
  { url, compression }: Pick<NarInfo, 'url' | 'compression'>,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const dispatcher = openCache(url)
  // Some servers name the archive's own compression as its encoding.
  const isDecoded = (response: Dispatcher.ResponseData): boolean =>
    ![undefined, compression].includes(contentEncodingOf(response))
  const download: Download = {
    send: (headers) => request(url, { dispatcher, signal, headers }),
    isDecoded,
    bodyOf: (response) => (isDecoded(response) ? decodedBodyOf(response) : response.body),
  }
  try {
    yield* resumedDownload(clock, download, signal)
  } catch (error) {
    signal.throwIfAborted()
    throw downloadError(url, error)
  } finally {
    await dispatcher.destroy()
  }
}
