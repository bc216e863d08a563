/**
 * The catalog of named caches that the root distributes, and the nodes' reports. The root signs the catalog, so other
 * nodes can forward but not alter it.
 *
 * Nodes long-poll `/api/cache-sync` for a newer catalog, post reports to `/api/cache-report`, and exchange OIDC tokens
 * at `/api/oidc-grants`.
 */
import * as z from 'zod'
import { ReplicationStatus } from '../blobs/copies.ts'
import {
  EvictionAgeMs,
  CacheName,
  CACHES_MAX,
  CacheUser,
  QuotaBytes,
  CacheClientKind,
  Traffic,
} from './caches.ts'
import { OBJECT_BYTES_MAX } from '../codec/cbor.ts'
import { DigestBytes } from '../core/digest.ts'
import { PeerId, text } from '../core/names.ts'
import { PeerRecord } from '../trust/peer-record.ts'
import type { SignedObjectFormat } from '../core/signed-object.ts'
import { CertificateBytes, WallMs } from '../trust/certificate.ts'

export const CACHE_TOKENS_MAX = 5_000
/** Maximum total number of cache endpoints and keepers. */
export const CACHE_NODES_MAX = 64
export const CLEARED_WRITERS_MAX = 64
export const WRITERS_REPORTED_MAX = 200
export const TRAFFIC_COUNTS_MAX = 1_000
export const OIDC_TOKEN_CHARS_MAX = 8_192

/** A cache gets a new id when it is cleared, which makes all of its entries unreachable at once. */
export const CacheId = z.string().regex(/^[a-z0-9]{12}$/)
/** The version grows with each change of the catalog, and is at least the root's wall clock at that change. */
export const CatalogVersion = z.int().min(0)

export const CatalogCache = z.object({
  id: CacheId,
  name: CacheName,
  quotaBytes: QuotaBytes,
  ageMs: EvictionAgeMs,
  /** Users whose cache entries were cleared: what they wrote under a catalog older than `version` is invalid. */
  cleared: z
    .array(z.object({ writer: CacheUser, version: CatalogVersion }))
    .max(CLEARED_WRITERS_MAX),
})
export type CatalogCache = z.infer<typeof CatalogCache>

const CatalogToken = z.object({
  digest: DigestBytes,
  user: CacheUser,
  cache: CacheName,
  mayWrite: z.boolean(),
  notAfterWallMs: WallMs,
})
export type CatalogToken = z.infer<typeof CatalogToken>

export const CatalogNode = z.object({
  record: PeerRecord,
  /** Whether the node has a replica of the cache index. Nodes without one query a replica. */
  hasIndex: z.boolean(),
  /** Whether the node stores all cache values in addition to the index. */
  isKeeper: z.boolean(),
})
export type CatalogNode = z.infer<typeof CatalogNode>

const signedByRoot = {
  v: z.literal(1),
  root: PeerId,
  certificate: CertificateBytes.nullable(),
  version: CatalogVersion,
}
export type SignedByRoot = z.infer<z.ZodObject<typeof signedByRoot>>

const Catalog = z.object({
  ...signedByRoot,
  caches: z.array(CatalogCache).max(CACHES_MAX),
  /** The cache access tokens, except revoked ones. */
  tokens: z.array(CatalogToken).max(CACHE_TOKENS_MAX),
  nodes: z.array(CatalogNode).max(CACHE_NODES_MAX),
  /** Catalog version at which the OIDC rules last changed. Access granted at an earlier version used outdated rules. */
  rulesVersion: CatalogVersion,
})
export type Catalog = z.infer<typeof Catalog>

export const SIGNED_CATALOG_FORMAT: SignedObjectFormat<Catalog> = {
  what: 'the catalog of caches',
  context: 'mesh cache catalog v1',
  schema: Catalog,
  signerOf: ({ root }) => root,
  bytesMax: OBJECT_BYTES_MAX,
}

/** The rights of the holder of one OIDC token. */
const OidcAccessGrant = z.object({
  ...signedByRoot,
  /** sha256 of the OIDC token. */
  token: DigestBytes,
  user: CacheUser,
  /** Names of the accessible caches; `write` is a subset of `read`. */
  read: z.array(CacheName).max(CACHES_MAX),
  write: z.array(CacheName).max(CACHES_MAX),
  /** A bearer token with the `client` role, if an OIDC rule allows the holder to submit jobs. */
  pass: text(8_192).nullable(),
  notAfterWallMs: WallMs,
})
export type OidcAccessGrant = z.infer<typeof OidcAccessGrant>

export const SIGNED_GRANT_FORMAT: SignedObjectFormat<OidcAccessGrant> = {
  what: 'the grant for an OIDC token',
  context: 'mesh oidc grant v1',
  schema: OidcAccessGrant,
  signerOf: ({ root }) => root,
  bytesMax: 32 * 1024,
}

export const OidcGrantRequest = z.object({ token: text(OIDC_TOKEN_CHARS_MAX) })
export type OidcGrantRequest = z.infer<typeof OidcGrantRequest>
export const OidcGrantResponse = z.object({ grant: z.base64() })

export const EndpointUrls = z.object({ url: text(512).optional(), plainUrl: text(512).optional() })
export type EndpointUrls = z.infer<typeof EndpointUrls>

export const CatalogSyncRequest = z.object({
  node: PeerId,
  /** Version of the catalog that the node currently uses; 0 for none. */
  version: CatalogVersion,
  /** Present if the node was started as an endpoint. */
  endpoint: EndpointUrls.optional(),
  /** Whether the root may long-poll instead of responding at once. */
  mayWait: z.boolean(),
  /** The node's copy of the signed cache catalog, if the root asked for it to recover lost changes. */
  own: z.base64().optional(),
})
export type CatalogSyncRequest = z.infer<typeof CatalogSyncRequest>

export const CatalogSyncResponse = z.object({
  /** The signed catalog; absent if the caller is up to date. */
  catalog: z.base64().optional(),
  /** Asks the caller to upload its catalog, which the root lost in a restore or a fail-over, before applying another. */
  wantsOwn: z.literal(true).optional(),
  /** Delay before the next poll. */
  againMs: z.int().min(0).max(3600_000),
})
export type CatalogSyncResponse = z.infer<typeof CatalogSyncResponse>

export const CacheUsage = z.object({ entries: z.int().min(0), bytes: z.int().min(0) })
export type CacheUsage = z.infer<typeof CacheUsage>

const ReplicaCacheUsage = CacheUsage.extend({
  cache: CacheId,
  writers: z.array(CacheUsage.extend({ writer: CacheUser })).max(WRITERS_REPORTED_MAX),
})
export type ReplicaCacheUsage = z.infer<typeof ReplicaCacheUsage>

const TrafficCount = z.object({
  cache: CacheName,
  tool: CacheClientKind,
  user: CacheUser,
  traffic: Traffic,
})
export type TrafficCount = z.infer<typeof TrafficCount>

export const ReplicaState = z.object({
  holdings: z.array(ReplicaCacheUsage).max(CACHES_MAX),
  /** Connected nodes whose entries this node has fully replicated. */
  copiedFrom: z.array(PeerId).max(CACHE_NODES_MAX),
  /** Replicas that this node is not connected to. */
  unreached: z.array(PeerId).max(CACHE_NODES_MAX),
  /** Replication status of the cache values and outputs that this keeper still lacks. */
  copies: ReplicationStatus.optional(),
  /** Why this node cannot store entries or values now. */
  problem: text(1024).optional(),
  /** Set if this keeper's store is too small for the values of all caches. */
  isTooSmall: z.boolean().optional(),
})
export type ReplicaState = z.infer<typeof ReplicaState>

export const CacheReport = z.object({
  node: PeerId,
  /** The traffic of this node's clients since its last report. */
  counts: z.array(TrafficCount).max(TRAFFIC_COUNTS_MAX),
  replica: ReplicaState.optional(),
})
export type CacheReport = z.infer<typeof CacheReport>
