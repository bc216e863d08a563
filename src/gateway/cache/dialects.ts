/** The differences between HTTP cache clients: how each is recognised, its keys, and the statuses it tolerates. */
import type { IncomingHttpHeaders } from 'node:http'
import { STORED_HEADER_CHARS_MAX, type CacheValue } from '../../wire/caches/cache-messages.ts'
import type { CacheClientKind } from '../../wire/caches/caches.ts'
import { isDigest, type Digest } from '../../wire/core/digest.ts'

const TURBO = /(?:^|\/)v8\/artifacts(?:\/|$)/
/** Headers stored with Turborepo artifacts: the build duration, and a signature that the client verifies. */
const TURBO_HEADERS = ['x-artifact-duration', 'x-artifact-tag'] as const
const BY_PATH: readonly (readonly [RegExp, CacheClientKind])[] = [
  [TURBO, 'turbo'],
  [/(?:^|\/)v1\/cache\/[^/]+$/, 'nx'],
  [/^go\//, 'go'],
  // sccache sends no user agent, and spreads its keys over directories named after their first digits.
  [
    /(?:^|\/)(?:([0-9a-f])\/([0-9a-f])\/([0-9a-f])\/\1\2\3[0-9a-f]{61}|\.sccache_check)$/,
    'sccache',
  ],
]
const BY_AGENT: readonly (readonly [RegExp, CacheClientKind])[] = [
  [/^ccache\b/i, 'ccache'],
  [/^bazel\b/i, 'bazel'],
  [/^gradle\b/i, 'gradle'],
  [/^(?:sccache|opendal)\b/i, 'sccache'],
]

/** Identifies the client tool from its user agent and the URL path after the cache name. */
export const detectCacheClient = (path: string, agent = ''): CacheClientKind =>
  (BY_AGENT.find(([form]) => form.test(agent)) ?? BY_PATH.find(([form]) => form.test(path)))?.[1] ??
  'other'

/** Returns the cache key. The query is ignored, except for Turborepo's team, because its hashes have only 64 bits. */
export function cacheKeyOfUrl(path: string, query: string, tool: CacheClientKind): string {
  if (tool !== 'turbo') return path
  const asked = new URLSearchParams(query)
  return `${path}?${asked.get('teamId') ?? asked.get('slug') ?? ''}`
}

/** The parts of a key in Bazel's layout. ccache can put entries of its own format at `ac/` too. */
export function bazelKeyOf(
  key: string,
): { readonly prefix: string; readonly kind: string; readonly digest: Digest } | undefined {
  const [, prefix = '', kind = '', hex = ''] = /^(.*\/)?(ac|cas)\/([0-9a-f]{64})$/.exec(key) ?? []
  return isDigest(hex) ? { prefix, kind, digest: hex } : undefined
}

export function headersToStore(
  headers: IncomingHttpHeaders,
  tool: CacheClientKind,
): Pick<CacheValue, 'headers'> {
  if (tool !== 'turbo') return {}
  return {
    headers: TURBO_HEADERS.flatMap((name): [string, string][] => {
      const value = headers[name]
      return typeof value === 'string' && value.length <= STORED_HEADER_CHARS_MAX
        ? [[name, value]]
        : []
    }),
  }
}

/** Returns the stored headers that are safe to send. Another node may have stored arbitrary ones. */
export const headersToSend = ({ headers = [] }: CacheValue): Record<string, string> =>
  Object.fromEntries(
    headers.filter(
      ([name, value]) => TURBO_HEADERS.some((kept) => kept === name) && /^[ -~]*$/.test(value),
    ),
  )

/** Nx fails its build on a refused write, unless the status is 403. */
export const refusedWriteStatus = (status: number, tool: CacheClientKind): number =>
  tool === 'nx' && status !== 401 ? 403 : status

export interface StaticResponse {
  readonly status: number
  readonly type: string
  readonly body: string
}

const json = (value: unknown): StaticResponse => ({
  status: 200,
  type: 'application/json',
  body: JSON.stringify(value),
})
const empty = (status: number): StaticResponse => ({ status, type: 'text/plain', body: '' })

/** WebDAV response saying that a path is a directory. sccache requires it before each write. */
const COLLECTION: StaticResponse = {
  status: 207,
  type: 'application/xml; charset=utf-8',
  body: '<?xml version="1.0" encoding="utf-8"?><D:multistatus xmlns:D="DAV:"><D:response><D:href>/</D:href><D:propstat><D:prop><D:resourcetype><D:collection/></D:resourcetype><D:getlastmodified>Thu, 01 Jan 1970 00:00:00 GMT</D:getlastmodified></D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat></D:response></D:multistatus>',
}

/** Returns the static response to a request that concerns no entry. It reveals nothing, so it needs no permission. */
export function staticResponseOf(method: string, path: string): StaticResponse | undefined {
  if (method === 'PROPFIND') return COLLECTION
  if (method === 'MKCOL') return empty(201)
  if (method === 'GET' && path.endsWith('v8/artifacts/status')) return json({ status: 'enabled' })
  if (method === 'POST' && path.endsWith('v8/artifacts/events')) return json({})
  return undefined
}

/** sccache reads and writes this key at its start, to learn whether it may write. */
export const isSccacheWriteProbe = (path: string): boolean => path.endsWith('.sccache_check')
