/** The routes that read Bazel's build events. They need only the permission to read the request. */
import { posix } from 'node:path'
import { Readable } from 'node:stream'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { hasCode, MeshError } from '../../base/errors.ts'
import { EventReader } from '../../gateway/bes/event-reader.ts'
import { casKey } from '../../gateway/cache/bazel-results.ts'
import { abortOnDisconnect } from '../../io/async/abort-on-disconnect.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { decodeTree } from '../../wire/core/tree.ts'
import { BuildDescription } from '../../wire/jobs/build-details.ts'
import {
  ConsoleQuery,
  TargetFileQuery,
  TargetListQuery,
  TargetQuery,
  type TargetDetail,
} from '../../wire/jobs/build-events.ts'
import { serveRoute, type ServedCall } from './serve-route.ts'
import type { RouteName } from '../../wire/routes/route-types.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

const SEGMENT_BYTES_MAX = 32 * 1024 * 1024
const TEXT = 'text/plain; charset=utf-8'

export interface BuildEventRouteDeps {
  readonly peekCache: (
    name: string,
    keys: readonly string[],
  ) => Promise<({ blob: BlobRef } | undefined)[]>
  readonly store: BlobStore
  readonly obtain: (
    digest: Digest,
    options: { size: number; isTree: boolean; within: Digest },
    signal: AbortSignal,
  ) => Promise<unknown>
  /** Queries the coordinator as the caller of `request`. */
  readonly askAs: (request: FastifyRequest) => AskJson
}

export function addBuildEventRoutes(app: FastifyInstance, deps: BuildEventRouteDeps): void {
  serveRoute(app, 'GET /api/requests/{id}/targets', async (call) => {
    const { reader } = await openEvents(deps, call)
    return reader.targets(parseWith(TargetListQuery, call.query, 'query'))
  })
  serveRoute(app, 'GET /api/requests/{id}/target', async (call) => {
    const { reader } = await openEvents(deps, call)
    return targetOf(deps, reader, parseWith(TargetQuery, call.query, 'query').label)
  })
  serveRoute(app, 'GET /api/requests/{id}/console', async (call) => {
    const { reader } = await openEvents(deps, call)
    const { tail } = parseWith(ConsoleQuery, call.query, 'query')
    const body =
      tail === undefined
        ? Readable.from(reader.console(), { objectMode: false })
        : await reader.consoleTail()
    return call.reply.type(TEXT).send(body)
  })
  serveRoute(app, 'GET /api/requests/{id}/file', async (call) => {
    const { reader, fetchFile } = await openEvents(deps, call)
    const { label, digest } = parseWith(TargetFileQuery, call.query, 'query')
    const { attempts, outputs } = await targetOf(deps, reader, label)
    const file = [...attempts.flatMap(({ files }) => files), ...outputs].find(
      ({ blob }) => blob?.digest === digest,
    )
    if (file?.blob === undefined)
      throw new MeshError('MESH0601', `${label} has no file ${digest} in this build`)
    await fetchFile(file.blob)
    const content = await deps.store.open(digest)
    if (content === undefined)
      throw new MeshError(
        'MESH0601',
        `no connected node has ${file.name}: Bazel did not upload it, or it was evicted`,
      )
    // Always a download, so that a browser never renders a build's file as a page of the dashboard.
    return call.reply
      .type('application/octet-stream')
      .header('content-length', content.sizeBytes)
      .header(
        'content-disposition',
        `attachment; filename="${posix.basename(file.name).replaceAll(/[^\w.+-]/g, '_')}"`,
      )
      .send(Readable.from(content, { objectMode: false }))
  })
}

/** Returns a target, without the blobs whose upload to the sender's cache is still awaited. */
async function targetOf(
  { peekCache }: BuildEventRouteDeps,
  reader: EventReader,
  label: string,
): Promise<TargetDetail> {
  const target = await reader.target(label)
  const awaited = [...target.outputs, ...target.attempts.flatMap(({ files }) => files)].filter(
    ({ awaitedIn }) => awaitedIn !== undefined,
  )
  const cache = awaited[0]?.awaitedIn
  if (cache === undefined) return target
  const keys = awaited.flatMap(({ blob }) => (blob ? [casKey(blob.digest)] : []))
  const uploaded = new Set(
    (await peekCache(cache, keys).catch(() => [])).map((value) => value?.blob.digest),
  )
  for (const file of awaited) {
    if (!uploaded.has(file.blob?.digest)) file.blob = undefined
    file.awaitedIn = undefined
  }
  return target
}

/** Throws MESH0603 unless the caller may read the request, and MESH0601 if its events do not exist. */
async function openEvents(
  { store, obtain, askAs }: BuildEventRouteDeps,
  { request, reply, id }: Pick<ServedCall<RouteName>, 'request' | 'reply' | 'id'>,
): Promise<{ reader: EventReader; fetchFile: (ref: BlobRef) => Promise<unknown> }> {
  const signal = abortOnDisconnect(reply.raw)
  const { events } = await callRoute(
    askAs(request),
    'GET /api/requests/{id}/build',
    BuildDescription,
    { id },
  )
  if (events === undefined)
    throw new MeshError('MESH0601', `request ${id} has no build events`, {
      hints: ['run Bazel with --bes_backend'],
    })
  void reply.header('cache-control', 'no-store')
  const fetchBlob = ({ digest, size }: BlobRef, isTree = false): Promise<unknown> =>
    obtain(digest, { size, isTree, within: events.digest }, signal).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0501')) throw error
    })
  const read = async ({ digest }: BlobRef): Promise<Uint8Array> => {
    signal.throwIfAborted()
    const bytes = await store.read(digest, SEGMENT_BYTES_MAX)
    if (bytes !== undefined) return bytes
    throw new MeshError(
      'MESH0601',
      `the build events of ${id} have expired, or their nodes are offline`,
    )
  }
  // Fetch the whole tree, because the coordinator may choose any node that has its root to retain it.
  await fetchBlob(events, true)
  return { reader: new EventReader(decodeTree(await read(events)), read), fetchFile: fetchBlob }
}
