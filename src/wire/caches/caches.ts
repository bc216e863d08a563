/** Bodies of `/api/caches` and `/api/cache-tokens`, which any node forwards to the root. See docs/openapi.json. */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { text } from '../core/names.ts'

const GIB = 1024 ** 3
const DAY_MS = 24 * 3600_000

export const CACHES_MAX = 100
export const QUOTA_BYTES_DEFAULT = 20 * GIB
export const QUOTA_BYTES_MIN = 64 * 1024
export const QUOTA_BYTES_MAX = 2 ** 46
export const EVICTION_AGE_MS_DEFAULT = 30 * DAY_MS
export const EVICTION_AGE_MS_MAX = 3650 * DAY_MS
/** Maximum size of a cache value; the cache's quota also applies. */
export const VALUE_BYTES_MAX = 4 * GIB
export const CACHE_TOKEN_MS_DEFAULT = 366 * DAY_MS
export const CACHE_TOKEN_MS_MAX = 3650 * DAY_MS
/** Prefix of cache tokens, followed by 32 random bytes in base64url. The client sends the root only the token's sha256. */
export const CACHE_TOKEN_PREFIX = 'meshcache1_'
/** Clients find the cache NAME below this path, at `NAME/`. */
export const CACHE_PATH = '/cache/'

/**
 * Cache name that grants tokens and OIDC rules read access to the Nix and Guix binary cache, unless an older version
 * created a named cache with it.
 */
export const NIX_CACHE_NAME = 'mesh.nix'
/** A token for this name opens no cache: it lets a visitor read all builds on the dashboard. */
export const BUILDS_TOKEN_SCOPE = 'mesh.builds'
/** A token for this name opens no cache: it lets an external autoscaler call `GET /api/autoscale`. */
export const AUTOSCALE_TOKEN_SCOPE = 'mesh.autoscale'
/** Reserved cache names. A token for one of them grants the access that is described here. */
export const TOKEN_SCOPES: ReadonlyMap<string, string> = new Map([
  [NIX_CACHE_NAME, 'the binary cache of Nix'],
  [BUILDS_TOKEN_SCOPE, 'the builds on the dashboard'],
  [AUTOSCALE_TOKEN_SCOPE, 'the demand for machines'],
])

const label = (what: string): z.ZodString =>
  z
    .string()
    .regex(
      /^[a-z0-9][a-z0-9_.-]{0,62}$/,
      `${what} has 1-63 of a-z 0-9 _ . -, and begins with a letter or digit`,
    )

export const CacheName = label('the name of a cache')
export const CacheTokenId = z.string().regex(/^c-[a-z0-9]{8}$/)
export const WriterName = label('the name of a writer')
/** `token:NAME`, `oidc:RULE/SUBJECT`, or a member such as `ann/local`. */
export const CacheUser = text(256)

export const CACHE_CLIENT_KINDS = [
  'bazel',
  'ccache',
  'sccache',
  'gradle',
  'turbo',
  'nx',
  'go',
  'other',
] as const
export const CacheClientKind = z.enum(CACHE_CLIENT_KINDS)
export type CacheClientKind = z.infer<typeof CacheClientKind>

export const QuotaBytes = z.int().min(QUOTA_BYTES_MIN).max(QUOTA_BYTES_MAX)
/** An entry is evicted when it was not used for this long. */
export const EvictionAgeMs = z.int().min(1000).max(EVICTION_AGE_MS_MAX)

/** Body for creating or updating a cache. Omitted fields get their default or keep their value. */
export const CacheSettingsRequest = z.object({
  quotaBytes: QuotaBytes.optional(),
  ageMs: EvictionAgeMs.optional(),
})
export type CacheSettingsRequest = z.infer<typeof CacheSettingsRequest>

/**
 * Body for clearing a cache. `by` limits it to one writer: a name from `CacheDetail`, a member (`NAME` or
 * `member:NAME`), or a token's id or name.
 */
export const ClearCacheRequest = z.object({ by: CacheUser.min(1).optional() })
export type ClearCacheRequest = z.infer<typeof ClearCacheRequest>

const count = z.int().min(0)
const iso = z.string()

/** A cache's traffic counters. For Bazel, hits, misses and writes count action results; bytes count all values. */
export const Traffic = z.object({
  hits: count,
  misses: count,
  writes: count,
  refused: count,
  readBytes: count,
  writtenBytes: count,
})
export type Traffic = z.infer<typeof Traffic>

export const noTraffic = (): Traffic => ({
  hits: 0,
  misses: 0,
  writes: 0,
  refused: 0,
  readBytes: 0,
  writtenBytes: 0,
})

/** Adds `more` to `sum` in place, and returns `sum`. */
export function addTraffic(sum: Traffic, more: Partial<Traffic>): Traffic {
  sum.hits += more.hits ?? 0
  sum.misses += more.misses ?? 0
  sum.writes += more.writes ?? 0
  sum.refused += more.refused ?? 0
  sum.readBytes += more.readBytes ?? 0
  sum.writtenBytes += more.writtenBytes ?? 0
  return sum
}

/** Name under which users beyond the limit are aggregated. */
export const OTHER_USERS_LABEL = '(others)'

export const CacheView = z.object({
  name: z.string(),
  quotaBytes: count,
  ageMs: count,
  by: z.string(),
  createdAt: iso,
  entries: count,
  /** The size that counts against the quota: each value in whole blocks of 4 KiB. */
  bytes: count,
  /** Traffic in the last 24 hours. */
  traffic: Traffic,
})
export type CacheView = z.infer<typeof CacheView>

/** Periods of traffic history, in steps of 1 minute, 15 minutes and 6 hours. */
export const TRAFFIC_TIME_RANGES = ['2h', '1d', '30d'] as const
export const TrafficTimeRange = z.enum(TRAFFIC_TIME_RANGES)
export type TrafficTimeRange = z.infer<typeof TrafficTimeRange>
export const TIME_RANGE_DEFAULT: TrafficTimeRange = '1d'

/** The traffic of one tool or user: its total, and its hits and misses in each interval of the time range. */
const TrafficSeries = z.object({
  name: z.string(),
  traffic: Traffic,
  hits: z.array(count),
  misses: z.array(count),
})
export type TrafficSeries = z.infer<typeof TrafficSeries>

export const CacheNodeView = z.object({
  name: z.string(),
  isOnline: z.boolean(),
  /** The node stores all values. Other nodes fetch a value when a client asks for it. */
  isKeeper: z.boolean(),
  isEndpoint: z.boolean(),
  /** The endpoint's origin, if known. `plainUrl` is set if it also accepts plain HTTP. */
  url: z.string().optional(),
  plainUrl: z.string().optional(),
  /** Number of this cache's entries in the node's index; null if it has no index or has not reported yet. */
  entries: count.nullable(),
})
export type CacheNodeView = z.infer<typeof CacheNodeView>

export const CacheDetail = CacheView.extend({
  history: z.object({
    span: TrafficTimeRange,
    /** Start of the first interval of the time series. The last interval is the current one. */
    from: iso,
    stepMs: count,
    all: TrafficSeries,
    /** Traffic by tool and by user, busiest first. */
    tools: z.array(TrafficSeries),
    users: z.array(TrafficSeries),
    /** The cache's size at the end of each interval; null before the cache existed. */
    bytes: z.array(count.nullable()),
  }),
  /** The writers of the entries that the cache has now, the largest share first. */
  writers: z.array(z.object({ writer: z.string(), entries: count, bytes: count })),
  nodes: z.array(CacheNodeView),
  /** Problem descriptions, each with a suggested fix. */
  problems: z.array(z.string()),
})
export type CacheDetail = z.infer<typeof CacheDetail>

/** Names of nodes that serve caches and did not confirm a change in time. They apply it when they reach the root or each other. */
const unconfirmed = z.array(z.string())

export const CacheChangeResponse = z.object({
  /** The cache after the change; for `remove`, before it. */
  cache: CacheView,
  /** The entries that clearing or removing the cache deleted, and whose they were if only one writer's were cleared. */
  removed: z.object({ entries: count, bytes: count, writer: z.string().optional() }).optional(),
  unconfirmed,
  problems: z.array(z.string()),
})
export type CacheChangeResponse = z.infer<typeof CacheChangeResponse>

export const CreateCacheTokenRequest = z.object({
  cache: CacheName,
  mayWrite: z.boolean(),
  /** The token's entries and traffic are shown as `token:NAME`. The default is its id. Several tokens may share a name. */
  name: WriterName.optional(),
  ttlMs: z.int().min(1000).max(CACHE_TOKEN_MS_MAX),
  /** sha256 of the whole token. */
  digest: DigestHex,
})
export type CreateCacheTokenRequest = z.infer<typeof CreateCacheTokenRequest>

export const CacheTokenView = z.object({
  id: z.string(),
  name: z.string(),
  cache: z.string(),
  mayWrite: z.boolean(),
  by: z.string(),
  createdAt: iso,
  expiresAt: iso,
  state: z.enum(['usable', 'expired', 'revoked']),
  /** Set if the token is refused until an operator confirms a restore of the root from backup. */
  isSuspended: z.literal(true).optional(),
})
export type CacheTokenView = z.infer<typeof CacheTokenView>

export const CacheTokenResponse = z.object({ token: CacheTokenView, unconfirmed })
export type CacheTokenResponse = z.infer<typeof CacheTokenResponse>
