/**
 * Serves the mesh's store objects as a binary cache for Nix and Guix: `substituters = http://127.0.0.1:7420/nix`, `guix
 * build --substitute-urls=http://127.0.0.1:7420/guix`.
 *
 * This node signs each narinfo. It trusts an object's store path because the coordinator has accepted it (ADR 20), and
 * verifies its content by digest. For an upstream's object it signs only what a trusted key has signed.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Logger } from 'pino'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { abortOnDisconnect } from '../../io/async/abort-on-disconnect.ts'
import { sameLists } from '../../base/same-lists.ts'
import type { NixObject } from '../../nix/archives/closure.ts'
import {
  printNixCacheInfo,
  fingerprintOf,
  nixHash,
  printNarInfo,
  type NarInfo,
} from '../../nix/caches/narinfo.ts'
import { nixBaseNameOf, type NixStoreDirectory } from '../../nix/encoding/store-path.ts'
import { digestFromBytes, type Digest } from '../../wire/core/digest.ts'
import type { GuixSigner } from '../../nix/caches/guix-signature.ts'
import type { NarinfoSigningKeys } from './cache-key.ts'
import { archiveUrlOf, parseArchiveUrl, receivedUrlOf, type ArchiveUrl } from './archive-urls.ts'
import type { Archives } from './archives.ts'
import type { KeptArchives } from './kept-archives.ts'
import { rangeStartOf, sendTextResponse, sendArchive, type Archive } from './responses.ts'
import type { ServedObjects } from './served-objects.ts'
import { archiveDigestOf } from './uploads.ts'
import type { LocatedNixObject, NixObjects } from './nix-objects.ts'
import { uploadInfoOf } from './upload-records.ts'
import type { UploadedNarinfoFields } from '../../wire/jobs/nix-object-messages.ts'
import { decodeNix32 } from '../../nix/encoding/nix32.ts'

/** Makes Nix query this cache before the public one, whose priority is 40. */
const PRIORITY = 30
const CACHES: readonly (readonly [prefix: string, nixStore: NixStoreDirectory])[] = [
  ['/nix/', '/nix/store'],
  ['/guix/', '/gnu/store'],
]
/** Every Guix reads these. zstd needs a library that Debian's package does not depend on. */
const GUIX_COMPRESSIONS = new Set(['none', 'gzip', 'lzip', 'xz', 'bzip2'])

/** Nix reads zstd since 2.4, and names its version in each request. */
const LACKS_ZSTD = /\bNix\/(?:1\.|2\.[0-3](?!\d))/

interface Deps {
  readonly objects: NixObjects
  readonly keys: NarinfoSigningKeys
  readonly archives: Archives
  readonly kept: KeptArchives
  readonly served: Pick<ServedObjects, 'add'>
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
    const [prefix, nixStore] = cache
    try {
      await answer(deps, request, response, {
        name: path.slice(prefix.length),
        nixStore,
        signal: abortOnDisconnect(response),
      })
    } catch (error) {
      // Respond if possible: a load balancer treats a closed connection as a dead node. A miss lets Nix continue.
      // After a 503, Nix aborts an upload, and stops using this cache for a minute.
      const isMiss = hasCode(error, 'MESH0504')
        ? !deps.objects.isStrict
        : path.endsWith('.narinfo') || hasCode(error, 'MESH0501', 'MESH0502')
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
  readonly nixStore: NixStoreDirectory
  readonly signal: AbortSignal
}

async function answer(
  deps: Deps,
  request: IncomingMessage,
  response: ServerResponse,
  { name, nixStore, signal }: Asked,
): Promise<void> {
  if (request.method !== 'GET' && request.method !== 'HEAD') {
    sendTextResponse(response, request, 405, 'this is read, or filled by PUT below /nix/\n', {
      allow: 'GET, HEAD',
    })
    return
  }
  if (name === 'nix-cache-info') {
    sendTextResponse(response, request, 200, printNixCacheInfo(nixStore, PRIORITY), {
      'content-type': 'text/x-nix-cache-info',
    })
    return
  }
  if (name === 'public-key') {
    const key = nixStore === '/nix/store' ? deps.keys.nix : await deps.keys.guix()
    sendTextResponse(response, request, 200, `${key.publicKey}\n`)
    return
  }
  const uploaded = archiveDigestOf(name)
  if (uploaded !== undefined) {
    await sendUploaded(deps.objects, uploaded, { request, response })
    return
  }
  const [, infoHash, kind] = /^([0-9a-z]{32})\.(narinfo|ls)$/.exec(name) ?? []
  const url = parseArchiveUrl(name)
  const hash = infoHash ?? url?.hash
  const found = hash && (await find(deps, hash, { checksArchive: kind !== 'narinfo', signal }))
  const isMeant =
    found && found.path.startsWith(`${nixStore}/`) && (!url || nixHash(found.nar) === url.narHash)
  if (!isMeant) return sendTextResponse(response, request, 404, 'not here\n')
  if (url !== undefined)
    return sendArchive(response, request, await archiveAt(deps, found, { url, request, signal }))
  if (kind === 'narinfo') {
    const best = await offerOf(deps, found, request)
    const isUnreadable =
      best.compression === 'zstd' && LACKS_ZSTD.test(request.headers['user-agent'] ?? '')
    const offer = isUnreadable ? plainOfferOf(found) : best
    const text =
      nixStore === '/nix/store'
        ? infoOf(deps.keys, found, offer, await originOf(deps, found))
        : guixInfoOf(await deps.keys.guix(), found, offer)
    return sendTextResponse(response, request, 200, text, { 'content-type': 'text/x-nix-narinfo' })
  }
  const listing = await deps.objects.listing(await unpacked(deps, found), signal)
  return sendTextResponse(response, request, 200, JSON.stringify(listing), {
    'content-type': 'application/json',
  })
}

/** An object of the mesh, or else one of an upstream. */
type Found = LocatedNixObject | NarInfo
type Described = Pick<NixObject, 'path' | 'nar' | 'references'>
/** The archive that a narinfo names. */
type Offer = Pick<NarInfo, 'url' | 'compression' | 'file'>

async function find(
  { objects, kept, served }: Deps,
  hash: string,
  { checksArchive, signal }: { readonly checksArchive: boolean; readonly signal: AbortSignal },
): Promise<Found | undefined> {
  const known = await objects.find(hash, signal)
  if (known !== undefined && kept.of(known) !== undefined && (await objects.hasRootOf(known))) {
    served.add(known)
    return known
  }
  // Report a miss if no node has the object's content, since only a missing narinfo makes Nix upload it again.
  const here = known && (await objects.findServed(hash, signal))
  return here ?? objects.upstream(hash, { checksArchive })
}

const unpacked = async ({ objects }: Deps, found: NixObject | NarInfo): Promise<NixObject> =>
  'entry' in found ? found : objects.bring(found)

const plainOfferOf = (described: Described): Offer => ({
  url: archiveUrlOf(described, 'none'),
  compression: 'none',
})

async function offerOf(deps: Deps, found: Found, { method }: IncomingMessage): Promise<Offer> {
  const plain = plainOfferOf(found)
  const received = deps.kept.receivedOf(found)?.info
  if (!('entry' in found) || received !== undefined) {
    const info = received ?? ('url' in found ? found : undefined)
    // `nix store sign` aborts on a narinfo without the archive's hash, which is known after the first download.
    if (info?.file === undefined && found.path.startsWith('/nix/')) return plain
    const url = info && receivedUrlOf(info)
    return info && url ? { url, compression: info.compression, file: info.file } : plain
  }
  const own = method === 'GET' ? await deps.archives.compressedFile(found) : undefined
  if (own === undefined) return plain
  const file = { sha256: own.digest, sizeBytes: own.size }
  return { url: archiveUrlOf(found, 'zstd'), compression: 'zstd', file }
}

/** Returns the signatures, deriver and content address that came with the object. */
async function originOf(deps: Deps, found: Found): Promise<UploadedNarinfoFields | undefined> {
  if (!('entry' in found)) return uploadInfoOf(found)
  const uploaded = await deps.objects.uploadInfo(found)
  const received = deps.kept.receivedOf(found)?.info
  const isSame = received && sameLists(received.references.toSorted(), found.references)
  if (!isSame) return uploaded
  const signatures = [...(uploaded?.signatures ?? []), ...received.signatures]
  return uploadInfoOf({ ...received, ...uploaded, signatures })
}

interface ArchiveRequest {
  readonly url: ArchiveUrl
  readonly request: IncomingMessage
  readonly signal: AbortSignal
}

/** Clients remember a URL for weeks. Meanwhile its archive may be evicted or unpacked, or the upstream may change. */
async function archiveAt(deps: Deps, found: Found, asked: ArchiveRequest): Promise<Archive> {
  const { archives, objects } = deps
  const { url, request, signal } = asked
  if (!url.isReceived && (url.compression === 'zstd' || 'entry' in found)) {
    const object = await unpacked(deps, found)
    return url.compression === 'zstd'
      ? archives.compressed(object, signal)
      : archives.plain(object, signal)
  }
  const info =
    deps.kept.receivedOf(found)?.info ?? ('url' in found ? found : await objects.atUpstream(found))
  const isOffered = info && (url.compression === 'none' || url.compression === info.compression)
  if (!isOffered) return substituteFor(deps, found, asked)
  if (rangeStartOf(request) !== undefined && request.method === 'GET')
    await archives.untilReceived(info)
  const archive = url.isReceived
    ? archives.received(info, signal)
    : archives.receivedPlain(info, signal)
  const isExact =
    !url.isReceived || (archive.file && nixHash({ sha256: archive.file })) === url.fileHash
  return {
    ...archive,
    tag: isExact ? archive.tag : undefined,
    async pour(take, offsetBytes = 0) {
      let hasSent = false
      try {
        await archive.pour((piece) => ((hasSent = true), take(piece)), offsetBytes)
      } catch (error) {
        const isElsewhere = 'entry' in found || (info.caches?.length ?? 0) > 0
        if (signal.aborted || !isElsewhere || !hasCode(error, 'MESH0502', 'MESH0504')) throw error
        // This tries the other upstreams, so that at least the client's next request succeeds.
        const object = await unpacked(deps, found)
        if (hasSent || (url.isReceived && archive.sizeBytes !== undefined)) throw error
        await (await substituteFor(deps, object, asked)).pour(take, offsetBytes)
      }
    },
  }
}

/** Returns another endpoint's copy, or the node's own archive, in the place of an upstream's that is gone. Throws MESH0501. */
async function substituteFor(
  deps: Deps,
  found: NixObject | NarInfo,
  { url: { compression, fileHash }, signal }: ArchiveRequest,
): Promise<Archive> {
  // The endpoint that has given out this URL may have kept the archive.
  const bytes = decodeNix32(fileHash, 32)
  const kept = bytes && (await storedArchiveOf(deps.objects, digestFromBytes(bytes), signal))
  if (kept !== undefined) return kept
  if (compression !== 'zstd' && compression !== 'none')
    throw new MeshError('MESH0501', `no upstream has ${found.path} with ${compression} any more`)
  const object = await unpacked(deps, found)
  return compression === 'none'
    ? deps.archives.plain(object, signal)
    : { ...deps.archives.compressed(object, signal), tag: undefined }
}

/** Formats a narinfo for Guix, whose signature covers all preceding lines. */
function guixInfoOf(key: GuixSigner, described: Described, offer: Offer): string {
  const { path, nar, references } = described
  const signed = [
    `StorePath: ${path}`,
    `NarHash: sha256:${nixHash(nar)}`,
    `NarSize: ${nar.sizeBytes}`,
    `References: ${references.map(nixBaseNameOf).join(' ')}`,
    '',
  ].join('\n')
  const plain = plainOfferOf(described)
  // Guix starts with the uncompressed archive if it has the choice, and changes on a slow link.
  const offers = GUIX_COMPRESSIONS.has(offer.compression) ? [offer] : [offer, plain]
  const sizes = offers.map(
    ({ compression, file }) => (compression === 'none' ? nar : file)?.sizeBytes,
  )
  // It takes the sizes of all archives, or of none.
  const rest = offers.map(
    ({ url, compression }, at) =>
      `URL: ${url}\nCompression: ${compression}\n${sizes.includes(undefined) ? '' : `FileSize: ${sizes[at]}\n`}`,
  )
  return `${signed}${key.line(signed)}\n${rest.join('')}`
}

/** Formats a narinfo for Nix. Existing signatures stay valid, because they do not cover the archive's URL or hash. */
function infoOf(
  { nix }: NarinfoSigningKeys,
  { path, nar, references }: Described,
  offer: Offer,
  { signatures, ...origin }: UploadedNarinfoFields = { signatures: [] },
): string {
  return printNarInfo({
    path,
    nar,
    references,
    ...offer,
    ...origin,
    signatures: [...new Set([...signatures, nix.sign(fingerprintOf({ path, nar, references }))])],
  })
}

/** Serves an archive exactly as it was uploaded, because the uploader remembers its URL, until its path is dropped. */
async function sendUploaded(
  objects: NixObjects,
  digest: Digest,
  { request, response }: { readonly request: IncomingMessage; readonly response: ServerResponse },
): Promise<void> {
  const signal = abortOnDisconnect(response)
  const isCurrent = await objects.isCurrentUpload(digest, signal)
  const archive = isCurrent ? await storedArchiveOf(objects, digest, signal) : undefined
  if (archive === undefined) sendTextResponse(response, request, 404, 'not here\n')
  else await sendArchive(response, request, archive)
}

async function storedArchiveOf(
  objects: NixObjects,
  digest: Digest,
  signal: AbortSignal,
): Promise<Archive | undefined> {
  const size = await objects.obtainArchive(digest, signal)
  if (size === undefined) return undefined
  return {
    sizeBytes: size,
    tag: digest,
    pour: (take, offsetBytes) => objects.pourBlob({ digest, size }, take, { offsetBytes, signal }),
  }
}
