/** Downloads an object (NAR) from a Nix binary cache into a store, with any supported compression. */
import { Readable } from 'node:stream'
import { request } from 'undici'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { downloadArchive, downloadError, openCache } from '../../nix/caches/download-archive.ts'
import { readNarInfoText, parseNarInfo, type NarInfo } from '../../nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import { readVerifiedNar } from '../../nix/archives/nar-reader.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { withoutPassword } from '../../io/net/external-http.ts'
import { MissingDecompressorError } from '../../formats/decompress.ts'
import { decompressArchive } from '../../nix/archives/decompress-archive.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Clock } from '../../base/clock.ts'
import { decodedBodyOf } from '../../nix/archives/content-encoding.ts'

interface Deps {
  readonly clock: Clock
  readonly store: BlobStore
}

/**
 * Downloads a NAR from its cache, falling back to the other caches. Throws the first cache's error: MESH0504 if the NAR
 * is unavailable, MESH0502 if its content is wrong.
 */
export async function fetchNar(deps: Deps, info: NarInfo, signal: AbortSignal): Promise<Entry> {
  try {
    return await fetchFrom(deps, info, signal)
  } catch (error) {
    signal.throwIfAborted()
    for (const cache of info.caches ?? []) {
      const other = await askCache(cache, info, signal)
      if (other === undefined) continue
      try {
        return await fetchFrom(deps, other, signal)
      } catch {
        signal.throwIfAborted()
      }
    }
    throw error
  }
}

/** Asks another cache for the same archive. The hash of the archive is known, so the answer needs no signature. */
async function askCache(
  cache: string,
  { path, nar }: NarInfo,
  signal: AbortSignal,
): Promise<NarInfo | undefined> {
  const dispatcher = openCache(cache)
  try {
    const hash = hashPartOfPath(path)
    const response = await request(new URL(`${hash}.narinfo`, cache), { dispatcher, signal })
    const other = parseNarInfo(await readNarInfoText(decodedBodyOf(response)))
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
  { clock, store }: Deps,
  info: NarInfo,
  signal: AbortSignal,
): Promise<Entry> {
  const { path, url } = info
  const ended = new AbortController()
  try {
    const body = downloadArchive(clock, info, AbortSignal.any([signal, ended.signal]))
    return await unpack(store, body, { ...info, where: `${withoutPassword(url)} (${path})` })
  } catch (error) {
    signal.throwIfAborted()
    // The error of a decompressor names no archive.
    const isUnnamed = hasCode(error, 'MESH0504') && !messageOf(error).includes(withoutPassword(url))
    throw downloadError(url, isUnnamed ? new Error(messageOf(error), { cause: error }) : error)
  } finally {
    ended.abort()
  }
}

/** Unpacks an archive that is a blob of the store. Throws MESH0501 if it is gone, and MESH0502 if it is wrong. */
export async function unpackStoredArchive(
  store: BlobStore,
  { digest, compression }: { readonly digest: Digest; readonly compression: string },
  { path, nar }: Pick<NarInfo, 'path' | 'nar'>,
): Promise<Entry> {
  await using reader = await store.open(digest)
  if (reader === undefined) throw new MeshError('MESH0501', `the archive of ${path} is gone`)
  const where = `the archive of ${path}`
  try {
    return await unpack(store, reader, { compression, nar, where })
  } catch (error) {
    if (
      error instanceof MissingDecompressorError ||
      hasCode(error, 'MESH0108', 'MESH0503', 'MESH0505')
    )
      throw error
    throw new MeshError('MESH0502', `${where} cannot be unpacked: ${messageOf(error)}`, {
      cause: error,
    })
  }
}

async function unpack(
  store: BlobStore,
  source: AsyncIterable<Uint8Array>,
  { compression, nar, where }: Pick<NarInfo, 'compression' | 'nar'> & { readonly where: string },
): Promise<Entry> {
  const body = Readable.from(source, { objectMode: false })
  try {
    return await readVerifiedNar(decompressArchive(body, compression), store, {
      nar,
      where,
    })
  } finally {
    body.on('error', () => undefined).destroy()
  }
}
