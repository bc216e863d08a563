/**
 * The FetchBlob method of the Remote Asset API. Given URLs and a sha256, a worker downloads the file like any declared
 * source. Without a sha256 the download cannot be shared, so this node does it itself.
 */
import { createHash } from 'node:crypto'
import { createReadStream } from 'node:fs'
import { mkdtempDisposable } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { GraphJson, type Derivation } from '../../wire/jobs/derivation.ts'
import { isDigest, type BlobRef } from '../../wire/core/digest.ts'
import { DerivationName } from '../../wire/core/names.ts'
import { makeDownloadDerivation } from '../../wire/jobs/source-derivation.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { encode, set, type Message } from '../grpc/protobuf.ts'
import type { Call, Method } from '../grpc/server.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { unary } from '../grpc/unary.ts'
import { eventsOf, type GatewayRequestApi } from '../requests.ts'
import { digestMessage, SHA256, requireSha256 } from './messages.ts'
import { RootOutageTimeout } from '../../jobs/root-outage-timeout.ts'
import { ROOT_WAIT_POLICY } from './job-port.ts'
import * as proto from './fields.ts'

const ASSETS = 'build.bazel.remote.asset.v1'
/** The qualifier with the file's Subresource Integrity hashes, of which one must match. */
const CHECKSUM = 'checksum.sri'
/** Qualifiers that select a commit or a subdirectory. */
const SELECTS_CONTENT = /^(?:vcs\.|directory$)/
/** Maximum number of hashes for one file, whose content may differ between systems. */
const CHECKSUMS_MAX = 16
/** Maximum number of URLs for one file, as in a derivation. */
const URLS_MAX = 16

interface Checksum {
  readonly algorithm: string
  readonly hex: string
}

interface Wanted {
  readonly urls: readonly string[]
  /** Accepted hashes. If empty, any content is accepted. */
  readonly checksums: readonly Checksum[]
}

export interface DownloadDeps {
  readonly clock: Clock
  readonly random: Random
  readonly store: Pick<BlobStore, 'sizeOf' | 'putFile'>
  /** Downloads one of the URLs to `path`. Returns an error message if all fail. */
  fetch(urls: readonly string[], path: string, signal: AbortSignal): Promise<string | undefined>
  obtainAll(entries: readonly Entry[], signal: AbortSignal): Promise<void>
  readonly clientOf: (call: Call) => {
    readonly requests: GatewayRequestApi
    readonly isRemote: boolean
  }
}

export const downloadMethods = (deps: DownloadDeps): [path: string, Method][] => [
  [
    `/${ASSETS}.Fetch/FetchBlob`,
    unary(async (request, call) => {
      const urls = requireSha256(request, proto.FETCH_BLOB_REQUEST)
        .get(proto.FETCH_BLOB_REQUEST.uris)
        .slice(0, URLS_MAX)
      const ref = await download(deps, { urls, checksums: checksumsIn(request) }, call)
      return encode(
        set(proto.FETCH_BLOB_RESPONSE.status, encode(set(proto.STATUS.code, STATUS.ok))),
        set(proto.FETCH_BLOB_RESPONSE.uri, urls[0] ?? ''),
        set(proto.FETCH_BLOB_RESPONSE.blobDigest, digestMessage(ref)),
        set(proto.FETCH_BLOB_RESPONSE.digestFunction, SHA256),
      )
    }),
  ],
]

/** Parses the request's checksums. Throws MESH0210 for an unsupported qualifier or hash algorithm. */
function checksumsIn(request: Message): Checksum[] {
  const qualifiers = request.get(proto.FETCH_BLOB_REQUEST.qualifiers)
  const names = qualifiers.map((qualifier) => qualifier.get(proto.QUALIFIER.name))
  const refused = names.find((name) => SELECTS_CONTENT.test(name))
  if (refused !== undefined)
    throw new MeshError(
      'MESH0210',
      `the qualifier ${refused} is not supported; name a file by its URL`,
    )
  const words = qualifiers
    .filter((qualifier) => qualifier.get(proto.QUALIFIER.name) === CHECKSUM)
    .flatMap((qualifier) => qualifier.get(proto.QUALIFIER.value).split(/\s+/))
    .filter((word) => word !== '')
  const checksums = words.flatMap((word) => {
    const [, algorithm = '', hash = ''] =
      /^(sha(?:1|256|384|512))-([A-Za-z0-9+/]+=*)/.exec(word) ?? []
    return hash === '' ? [] : [{ algorithm, hex: Buffer.from(hash, 'base64').toString('hex') }]
  })
  if (checksums.length === 0 && words.length > 0)
    throw new MeshError(
      'MESH0210',
      `${CHECKSUM} is ${JSON.stringify(words[0])}; known are sha1, sha256, sha384 and sha512`,
    )
  return checksums.slice(0, CHECKSUMS_MAX)
}

async function download(
  deps: DownloadDeps,
  { urls, checksums }: Wanted,
  call: Call,
): Promise<BlobRef> {
  const digests = checksums
    .filter(({ algorithm }) => algorithm === 'sha256')
    .flatMap(({ hex }) => (isDigest(hex) ? [hex] : []))
  // Prevent SSRF: a remote client could make this node fetch any URL in its network.
  if (digests.length === 0 && deps.clientOf(call).isRemote)
    throw new MeshError(
      'MESH0603',
      `an endpoint downloads only files with a sha256, and ${urls[0]} has none`,
      {
        hints: ['declare its sha256, or use --experimental_remote_downloader_local_fallback'],
      },
    )
  if (digests.length === 0) return await downloadHere(deps, { urls, checksums }, call.signal)
  for (const digest of digests) {
    const size = await deps.store.sizeOf(digest)
    if (size !== undefined) return { digest, size }
  }
  const { requests } = deps.clientOf(call)
  const last = urls[0]?.split(/[?#]/)[0]?.split('/').at(-1)
  const name = DerivationName.safeParse(last).data ?? 'download'
  const refusals: string[] = []
  for (const sha256 of digests) {
    const source = makeDownloadDerivation(name, { urls: [...urls], sha256 })
    const { outputs, failures } = await build(deps, requests, source, call.signal)
    const made = outputs[name]?.['out']
    if (made?.kind === 'file') {
      await deps.obtainAll([made], call.signal)
      return made
    }
    const { code, message } = failures[0] ?? { code: 'MESH0304', message: 'it was cancelled' }
    refusals.push(`${code}: ${message}`)
    // After a hash mismatch, try the next hash: the file may be for another system.
    if (code !== 'MESH0407') break
  }
  throw new GrpcError(STATUS.failedPrecondition, refusals.at(-1) ?? '')
}

async function downloadHere(
  deps: DownloadDeps,
  { urls, checksums }: Wanted,
  signal: AbortSignal,
): Promise<BlobRef> {
  await using scratch = await mkdtempDisposable(join(tmpdir(), 'mesh-download-'))
  const path = join(scratch.path, 'file')
  const failure = await deps.fetch(urls, path, signal)
  if (failure !== undefined) throw new GrpcError(STATUS.failedPrecondition, `MESH0504: ${failure}`)
  const found = await Promise.all(checksums.map(({ algorithm }) => hashOf(path, algorithm)))
  const [first] = checksums
  if (first !== undefined && !checksums.some(({ hex }, at) => hex === found[at]))
    throw new GrpcError(
      STATUS.failedPrecondition,
      `MESH0407: ${urls[0]}: ${first.algorithm} is ${found[0]}, declared is ${first.hex}`,
    )
  return await deps.store.putFile(path, { move: true })
}

async function hashOf(path: string, algorithm: string): Promise<string> {
  const hash = createHash(algorithm)
  await pipeline(createReadStream(path), hash)
  return hash.digest('hex')
}

/** Submits a request with the single derivation `source`, and waits for it to end. */
async function build(
  { clock, random }: DownloadDeps,
  requests: GatewayRequestApi,
  source: Derivation,
  called: AbortSignal,
): Promise<RequestView> {
  const id = randomId(random, 'r')
  const { name } = source
  const graph = { v: 1, name, derivations: [source], wanted: [name] }
  await requests.submit(id, {
    graph: parseWith(GraphJson, graph, 'the download'),
    takesCopy: true,
  })
  const abort = new AbortController()
  using deadline = new RootOutageTimeout(clock, abort, ROOT_WAIT_POLICY)
  const signal = AbortSignal.any([called, abort.signal])
  const cancel = (): void => void requests.cancel(id).catch(() => undefined)
  signal.addEventListener('abort', cancel, { once: true })
  try {
    for await (const event of eventsOf(requests.events(id, signal))) {
      if (event.type === 'end') return event.request
      deadline.see(event)
    }
  } finally {
    signal.removeEventListener('abort', cancel)
  }
  signal.throwIfAborted()
  throw new MeshError('MESH0505', `the events of ${id} ended early`)
}
