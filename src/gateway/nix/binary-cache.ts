/**
 * Serves the mesh's store objects as a binary cache for Nix and Guix: `substituters = http://127.0.0.1:7420/nix`, `guix
 * build --substitute-urls=http://127.0.0.1:7420/guix`.
 *
 * This node signs each narinfo. It trusts an object's store path because of the builder's and the coordinator's
 * signatures, and verifies its content by digest.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Logger } from 'pino'
import { hasCode, messageOf } from '../../base/errors.ts'
import { abortOnDisconnect } from '../../io/async/client-left.ts'
import type { StoreObject } from '../../nix/closure.ts'
import { printNixCacheInfo, fingerprintOf, nixHash, printNarInfo } from '../../nix/narinfo.ts'
import { storeBaseNameOf, hashPartOfPath, type StoreDirectory } from '../../nix/store-path.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { GuixSigner } from '../../nix/guix-signature.ts'
import type { NarinfoSigningKeys } from './cache-key.ts'
import type { NarHashAndSize } from '../../nix/nar.ts'
import { compressed, type CompressedHashes } from './compressed-archive.ts'
import { sendTextResponse, sendArchive, type Archive } from './responses.ts'
import { archiveDigestOf } from './uploads.ts'
import type { NixObjectStore } from './store-objects.ts'
import { uploadInfoOf } from './upload-records.ts'
import type { UploadedNarinfoFields } from '../../wire/jobs/store-objects.ts'

/** Makes Nix query this cache before the public one, whose priority is 40. */
const PRIORITY = 30
const CACHES: readonly (readonly [prefix: string, store: StoreDirectory])[] = [
  ['/nix/', '/nix/store'],
  ['/guix/', '/gnu/store'],
]

interface Deps {
  readonly objects: NixObjectStore
  readonly keys: NarinfoSigningKeys
  readonly hashes: CompressedHashes
  readonly log: Logger
}

/** Returns a handler for `/nix/` and `/guix/`. For other URLs it resolves to false without responding. */
export function binaryCache(
  deps: Deps,
): (request: IncomingMessage, response: ServerResponse) => Promise<boolean> {
  return async (request, response) => {
    const [path = ''] = (request.url ?? '').split('?', 1)
    const cache = CACHES.find(([prefix]) => path.startsWith(prefix))
    if (cache === undefined) return false
    const [prefix, store] = cache
    try {
      await answer(deps, request, response, {
        name: path.slice(prefix.length),
        store,
        signal: abortOnDisconnect(response),
      })
    } catch (error) {
      // Respond if possible: a load balancer treats a closed connection as a dead node. A miss lets Nix continue.
      // After a 503, Nix aborts an upload, and stops using this cache for a minute.
      const isMiss = hasCode(error, 'MESH0504')
        ? !deps.objects.isStrict
        : path.endsWith('.narinfo') || hasCode(error, 'MESH0501')
      if (!response.headersSent && !response.destroyed)
        sendTextResponse(response, request, isMiss ? 404 : 503, `${messageOf(error)}\n`)
      else {
        if (!response.destroyed) deps.log.debug({ err: error, path }, 'answer was cut off')
        response.destroy()
      }
    }
    return true
  }
}

interface Asked {
  readonly name: string
  readonly store: StoreDirectory
  readonly signal: AbortSignal
}

async function answer(
  deps: Deps,
  request: IncomingMessage,
  response: ServerResponse,
  { name, store, signal }: Asked,
): Promise<void> {
  if (request.method !== 'GET' && request.method !== 'HEAD') {
    sendTextResponse(response, request, 405, 'this is read, or filled by PUT below /nix/\n', {
      allow: 'GET, HEAD',
    })
    return
  }
  if (name === 'nix-cache-info') {
    sendTextResponse(response, request, 200, printNixCacheInfo(store, PRIORITY), {
      'content-type': 'text/x-nix-cache-info',
    })
    return
  }
  if (name === 'public-key') {
    const key = store === '/nix/store' ? deps.keys.nix : await deps.keys.guix()
    sendTextResponse(response, request, 200, `${key.publicKey}\n`)
    return
  }
  const uploaded = archiveDigestOf(name)
  if (uploaded !== undefined) {
    await sendUploaded(deps.objects, uploaded, { request, response })
    return
  }
  const [, infoHash, kind] = /^([0-9a-z]{32})\.(narinfo|ls)$/.exec(name) ?? []
  const [, narHash, sum, zstd] =
    /^nar\/([0-9a-z]{32})-([0-9a-z]{52})\.nar(\.zst)?$/.exec(name) ?? []
  const hash = infoHash ?? narHash
  // Report a miss if no node has the object's content, since only a missing narinfo makes Nix upload it again.
  const here = hash === undefined ? undefined : await deps.objects.findServed(hash, signal)
  const upstream =
    hash === undefined || here !== undefined
      ? undefined
      : await deps.objects.upstream(hash, { checksArchive: kind !== 'narinfo' })
  const found = here ?? upstream
  const isMeant =
    found?.path.startsWith(`${store}/`) === true &&
    (sum === undefined || nixHash(found.nar) === sum)
  if (found === undefined || !isMeant) return sendTextResponse(response, request, 404, 'not here\n')
  if (kind === 'narinfo') {
    const text =
      store === '/nix/store'
        ? infoOf(
            deps.keys,
            found,
            here && (await deps.hashes.of(here)),
            here ? await deps.objects.uploadInfo(here) : upstream && uploadInfoOf(upstream),
          )
        : guixInfoOf(await deps.keys.guix(), found)
    return sendTextResponse(response, request, 200, text, { 'content-type': 'text/x-nix-narinfo' })
  }
  const object = here ?? (upstream && (await deps.objects.bring(upstream)))
  if (object === undefined) return
  if (kind === 'ls') {
    const listing = await deps.objects.listing(object, signal)
    return sendTextResponse(response, request, 200, JSON.stringify(listing), {
      'content-type': 'application/json',
    })
  }
  if (request.method === 'GET') await deps.objects.obtain(object, signal)
  const archive: Archive = {
    sizeBytes: object.nar.sizeBytes,
    tag: nixHash(object.nar),
    pour: (take) => deps.objects.pourArchive(object, take, signal),
  }
  await sendArchive(response, request, zstd === undefined ? archive : compressed(archive, signal))
}

type Described = Pick<StoreObject, 'path' | 'nar' | 'references'>

const urlOf = ({ path, nar }: Pick<StoreObject, 'path' | 'nar'>): string =>
  `nar/${hashPartOfPath(path)}-${nixHash(nar)}.nar`

/** Formats a narinfo for Guix, whose signature covers all preceding lines. */
function guixInfoOf(key: GuixSigner, { path, nar, references }: Described): string {
  const signed = [
    `StorePath: ${path}`,
    `NarHash: sha256:${nixHash(nar)}`,
    `NarSize: ${nar.sizeBytes}`,
    `References: ${references.map(storeBaseNameOf).join(' ')}`,
    '',
  ].join('\n')
  const rest = [
    `URL: ${urlOf({ path, nar })}`,
    'Compression: none',
    `FileSize: ${nar.sizeBytes}`,
    '',
  ]
  return `${signed}${key.line(signed)}\n${rest.join('\n')}`
}

/** Formats a narinfo for Nix. Existing signatures stay valid, because they do not cover the URL. */
function infoOf(
  { nix }: NarinfoSigningKeys,
  { path, nar, references }: Described,
  file: NarHashAndSize | undefined,
  { signatures, ...origin }: UploadedNarinfoFields = { signatures: [] },
): string {
  return printNarInfo({
    path,
    nar,
    references,
    url: urlOf({ path, nar }) + (file ? '.zst' : ''),
    compression: file ? 'zstd' : 'none',
    file,
    ...origin,
    signatures: [...new Set([...signatures, nix.sign(fingerprintOf({ path, nar, references }))])],
  })
}

/** Serves an archive exactly as it was uploaded, because the uploader remembers its URL. */
async function sendUploaded(
  objects: NixObjectStore,
  digest: Digest,
  { request, response }: { readonly request: IncomingMessage; readonly response: ServerResponse },
): Promise<void> {
  const signal = abortOnDisconnect(response)
  const size = await objects.obtainArchive(digest, signal)
  if (size === undefined) sendTextResponse(response, request, 404, 'not here\n')
  else
    await sendArchive(response, request, {
      sizeBytes: size,
      tag: digest,
      pour: (take) => objects.pourer(signal)({ digest, size }, take),
    })
}
