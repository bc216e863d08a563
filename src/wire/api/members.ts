/**
 * Members and join tokens: their stored form at the root, and the bodies of `/api/whoami`, `/api/tokens` and
 * `/api/members`, which any node forwards to the root. A token's secret is returned only when it is created.
 */
import * as z from 'zod'
import { DroppedPaths } from '../jobs/nix-object-messages.ts'
import { RequestState } from './api.ts'
import { DigestBytes } from '../core/digest.ts'
import { NodeName, PeerId, text } from '../core/names.ts'
import {
  CERTIFICATE_BYTES_MAX,
  CertificateBytes,
  Tag,
  TAGS_MAX,
  WallMs,
} from '../trust/certificate.ts'
import { ROLES, Role } from '../trust/roles.ts'

/** Maximum number of stored tokens, including used ones; the oldest unusable token is evicted. */
export const TOKENS_MAX = 10_000
/** Maximum number of stored members; those whose certificates expired first are evicted. */
export const MEMBERS_MAX = 100_000
/** How long a member is remembered after its certificate has expired. */
export const EXPIRED_MEMBER_MS = 400 * 24 * 3600_000
export const TOKEN_USES_MAX = 100_000
export const TOKEN_TTL_MS_MAX = 366 * 24 * 3600_000
export const TOKEN_TTL_MS_DEFAULT = 24 * 3600_000
export const TOKEN_USES_LISTED_MAX = 16

const rights = {
  roles: z.array(Role).min(1).max(ROLES.length),
  tags: z.array(Tag).max(TAGS_MAX),
}
const TokenId = z.string().regex(/^t-[a-z0-9]{8}$/)

const Use = z.object({ holder: PeerId, name: NodeName, atWallMs: WallMs })

/** A join token as stored by the root, with only a hash of its secret. */
export const StoredToken = z.object({
  id: TokenId,
  /** sha256 of the secret. */
  secret: DigestBytes,
  ...rights,
  by: text(256),
  atWallMs: WallMs,
  notAfterWallMs: WallMs,
  usesMax: z.int().min(1).max(TOKEN_USES_MAX),
  useCount: z.int().min(0),
  /** The token's most recent uses. */
  uses: z.array(Use).max(TOKEN_USES_LISTED_MAX),
  revokedBy: text(256).optional(),
  /** The machine that the token is for; such a machine does not store its keys. */
  machine: NodeName.optional(),
  /** Whether the token's holder gets the root's key and becomes a standby root. */
  isStandby: z.literal(true).optional(),
})
export type StoredToken = z.infer<typeof StoredToken>

export const StoredMember = z.object({
  holder: PeerId,
  name: NodeName,
  ...rights,
  joinedAtWallMs: WallMs,
  /** The token that the member joined with; absent for the root. */
  token: TokenId.optional(),
  /** The network-booted machine that has this identity until its next boot. */
  machine: NodeName.optional(),
  /** The most recently issued certificate. */
  certificate: CertificateBytes,
  notAfterWallMs: WallMs,
  /**
   * Whether the certificate may be renewed after its expiry. A string says why not. A number allows it until the next
   * restore: it is the time of the last restore before the member proved its key with a valid certificate, or 0. Absent up to 0.4.
   */
  lateRenewal: z.union([WallMs, z.enum(['forgotten', 'expired-before-upgrade'])]).optional(),
})
export type StoredMember = z.infer<typeof StoredMember>

export const CreateTokenRequest = z.object({
  ...rights,
  ttlMs: z.int().min(1000).max(TOKEN_TTL_MS_MAX),
  uses: z.int().min(1).max(TOKEN_USES_MAX),
  /**
   * Root addresses (HOST or HOST:PORT) to embed in the token instead of the detected ones. The port must suit the kind
   * of member that joins.
   */
  addresses: z.array(text(262)).max(2).optional(),
})
export type CreateTokenRequest = z.infer<typeof CreateTokenRequest>

const iso = z.string()

export const TokenView = z.object({
  id: z.string(),
  ...rights,
  by: z.string(),
  createdAt: iso,
  expiresAt: iso,
  uses: z.object({ max: z.int(), count: z.int() }),
  usedBy: z.array(z.object({ name: z.string(), at: iso })),
  state: z.enum(['usable', 'used', 'expired', 'revoked']),
  /** Set if the token is refused until an operator confirms a restore of the root from backup. */
  isSuspended: z.literal(true).optional(),
})
export type TokenView = z.infer<typeof TokenView>

/** The caller's public key for encrypting the new token (../trust/sealed-box.ts), in base64url. */
export const TokenQuery = z.object({ key: z.base64url().length(43) })

/** A kind of machine, as `uname -m` names it, for which the root has no program, and the command that makes one. */
const MissingProgram = z.object({ machine: z.string(), reason: z.string(), command: z.string() })
export type MissingProgram = z.infer<typeof MissingProgram>

export const CreateTokenResponse = TokenView.extend({
  /** The token, encrypted to the caller's key so that no intermediary can use it. */
  sealed: z.base64(),
  /** The mesh's id, for comparing with the one that the joining machine shows. */
  mesh: z.string(),
  /** Problems that would keep other machines from using the token. */
  notices: z.array(z.string()),
  /** URL for installing mesh on a new machine, and the server's public key pin (RFC 7469). */
  install: z
    .object({ url: z.string(), pin: z.string(), missing: z.array(MissingProgram).optional() })
    .optional(),
})
export type CreateTokenResponse = z.infer<typeof CreateTokenResponse>

export const MemberView = z.object({
  name: z.string(),
  peerId: z.string(),
  ...rights,
  joinedAt: iso,
  expiresAt: iso,
  /** Until when the member can connect without a new token; null if it cannot. */
  canReturnUntil: iso.nullable(),
  /** Why the certificate is not renewed after its expiry. */
  notRenewed: z.string().optional(),
  revoked: z.object({ by: z.string(), reason: z.string(), at: iso, since: iso }).optional(),
})
export type MemberView = z.infer<typeof MemberView>

export const RevokeRequest = z.object({
  reason: text(512).default(''),
  /** Results that the member built from this time on are invalidated; 0 means all. */
  sinceWallMs: WallMs.default(0),
  /** Also rebuild dependent results in finished requests. */
  rebuild: z.boolean().default(false),
  /** Also drop the store paths that were made from those that the revocation drops. */
  dependents: z.boolean().optional(),
})
export type RevokeRequest = z.infer<typeof RevokeRequest>

/** Maximum number of requests, and of jobs per request, listed in a revocation response. */
export const DISTRUSTED_REQUESTS_MAX = 200
export const DISTRUSTED_JOBS_MAX = 100

/** A request that depends on results of a revoked member. */
const RevocationAffectedRequest = z.object({
  request: z.string(),
  name: z.string(),
  user: z.string(),
  state: RequestState,
  /** Affected jobs: first those that the member built (`isDirect`), then their dependents. */
  jobs: z.array(z.object({ id: z.string(), name: z.string(), isDirect: z.boolean() })),
  /** Total number of affected jobs; `jobs` may be truncated. */
  jobCount: z.int(),
  /** Whether all affected jobs have been or are being rebuilt. */
  isRebuilt: z.boolean(),
})
export type RevocationAffectedRequest = z.infer<typeof RevocationAffectedRequest>

/** The effects of a revocation. Repeating the call returns the same, as long as the requests are retained. */
/** Whether the mesh takes a member's word for the contents of Nix and Guix store paths. */
export const SupplyRight = z.object({ maySupply: z.boolean() })
export type SupplyRight = z.infer<typeof SupplyRight>

export const RevokeResponse = z.object({
  member: MemberView,
  /** Ids of join tokens that were also revoked because the member knew them. */
  tokens: z.array(z.string()),
  /** Jobs that were running on the member and were restarted elsewhere. */
  restarted: z.array(z.object({ job: z.string(), name: z.string() })),
  /** Affected requests, newest first. */
  distrusted: z.array(RevocationAffectedRequest),
  more: z.int(),
  /** The store paths of Nix and Guix that the member has built or supplied. */
  paths: DroppedPaths.optional(),
})
export type RevokeResponse = z.infer<typeof RevokeResponse>

export const WhoAmI = z.object({
  user: z.string(),
  /** The node that coordinates requests. */
  root: z.string(),
  /** Short form of the mesh id; null outside a mesh. */
  mesh: z.string().nullable(),
  roles: z.array(Role),
  tags: z.array(z.string()),
  /** Names of the OPERATIONS that the roles allow. */
  may: z.array(z.string()),
  /** Present only if the user may not supply store paths of Nix and Guix. */
  maySupply: z.literal(false).optional(),
})
export type WhoAmI = z.infer<typeof WhoAmI>

/** Maximum lifetime of a bearer token for scripts and browsers. */
export const BEARER_TOKEN_MS_MAX = 30 * 24 * 3600_000
export const BEARER_TOKEN_MS_DEFAULT = 12 * 3600_000
export const CreateBearerTokenRequest = z.object({
  ttlMs: z.int().min(1000).max(BEARER_TOKEN_MS_MAX),
})
/** Request by which a member without a daemon exchanges its certificate, in base64, for a new one. */
export const RenewCertificateRequest = z.object({
  certificate: z.base64().max(2 * CERTIFICATE_BYTES_MAX),
})
export type RenewCertificateRequest = z.infer<typeof RenewCertificateRequest>
export const RenewCertificateResponse = z.object({ joined: z.base64() })
export const CreateBearerTokenResponse = z.object({ pass: z.string() })
