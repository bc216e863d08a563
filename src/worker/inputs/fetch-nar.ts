/** Downloads an object (NAR) from a Nix binary cache into a store, with any supported compression. */
import { Readable } from 'node:stream'
import { request, type Dispatcher } from 'undici'
import { MeshError, messageOf } from '../../base/errors.ts'
import { readNarInfoText, parseNarInfo, type NarInfo } from '../../nix/narinfo.ts'
import { hashPartOfPath } from '../../nix/store-path.ts'
import { readVerifiedNar } from '../../nix/nar-reader.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { openRedirectingAgent, withoutPassword } from '../../io/net/external-http.ts'
import { decompressArchive } from '../../store/decompress-archive.ts'
import type { Entry } from '../../wire/core/tree.ts'

const CONNECT_MS = 10_000
/** Idle timeout for a binary cache. */
const SILENT_MS = 60_000
/** After this many tries, a try that receives no bytes fails the download. */
const TRIES_MAX = 3

/**
 * Downloads a NAR from its cache, falling back to the other caches. Throws the first cache's error: MESH0504 if the NAR
 * is unavailable, MESH0502 if its content is wrong.
 */
export async function fetchNar(
  store: BlobStore,
  info: NarInfo,
  signal: AbortSignal,
): Promise<Entry> {
  try {
    return await fetchFrom(store, info, signal)
  } catch (error) {
    signal.throwIfAborted()
    for (const cache of info.caches ?? []) {
      const other = await askCache(cache, info, signal)
      if (other === undefined) continue
      try {
        return await fetchFrom(store, other, signal)
      } catch {
        signal.throwIfAborted()
      }
    }
    throw error
  }
}

const openCache = (url: string): Dispatcher =>
  openRedirectingAgent(url, {
    connectMs: CONNECT_MS,
    headersTimeout: SILENT_MS,
    bodyTimeout: SILENT_MS,
  })

/** Asks another cache for the same archive. The hash of the archive is known, so the answer needs no signature. */
async function askCache(
  cache: string,
  { path, nar }: NarInfo,
  signal: AbortSignal,
): Promise<NarInfo | undefined> {
  const dispatcher = openCache(cache)
  try {
    const hash = hashPartOfPath(path)
    const { body } = await request(new URL(`${hash}.narinfo`, cache), { dispatcher, signal })
    const other = parseNarInfo(await readNarInfoText(body))
    return other?.nar.sha256 === nar.sha256
      ? { ...other, url: new URL(other.url, cache).href }
      : undefined
  } catch {
    signal.throwIfAborted()
    return undefined
  } finally {
    await dispatcher.destroy()
  }
}

async function fetchFrom(
  store: BlobStore,
  { path, url, compression, nar }: NarInfo,
  signal: AbortSignal,
): Promise<Entry> {
  const dispatcher = openCache(url)
  try {
    const body = Readable.from(resumed(url, { dispatcher, signal }), { objectMode: false })
    const archive = decompressArchive(body, compression)
    return await readVerifiedNar(archive, store, {
      nar,
      where: `${withoutPassword(url)} (${path})`,
    })
  } catch (error) {
    signal.throwIfAborted()
    if (error instanceof MeshError && error.code !== 'MESH0210') throw error
    throw new MeshError('MESH0504', `${withoutPassword(url)}: ${messageOf(error)}`, {
      cause: error,
    })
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
