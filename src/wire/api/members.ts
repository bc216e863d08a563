/**
 * Members and join tokens: as the root keeps them, and in the API that the root answers from any node.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/whoami | → WhoAmI |
 * | GET /api/tokens | → TokenView[], the newest first |
 * | POST /api/tokens?key= | TokenOrder → TokenMade: the only time that the token itself is told |
 * | POST /api/tokens/ID/revoke | → TokenView |
 * | GET /api/members | → MemberView[], by name |
 * | POST /api/members/NAME/revoke | RevokeOrder → Revoked, once it is durable |
 */
import * as z from 'zod'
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

/** Tokens that are kept, used ones included; the oldest one of no more use goes. */
export const TOKENS_MAX = 10_000
/** Members that are kept; those whose certificates ended longest ago go. */
export const MEMBERS_MAX = 100_000
export const TOKEN_USES_MAX = 100_000
export const TOKEN_TTL_MS_MAX = 366 * 24 * 3600_000
export const TOKEN_TTL_MS_DEFAULT = 24 * 3600_000
/** Of a token those uses that are told. */
export const USES_TOLD_MAX = 16

const rights = {
  roles: z.array(Role).min(1).max(ROLES.length),
  tags: z.array(Tag).max(TAGS_MAX),
}
const TokenId = z.string().regex(/^t-[a-z0-9]{8}$/)

const Use = z.object({ holder: PeerId, name: NodeName, atWallMs: WallMs })

/** A token as the root keeps it: not the secret, which would be of use to whoever reads it there. */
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
  /** The latest ones. */
  uses: z.array(Use).max(USES_TOLD_MAX),
  revokedBy: text(256).optional(),
  /** It is for this machine, which keeps no keys. */
  machine: NodeName.optional(),
  /** The holder gets the key of the root, and becomes a standby. */
  isStandby: z.literal(true).optional(),
})
export type StoredToken = z.infer<typeof StoredToken>

export const StoredMember = z.object({
  holder: PeerId,
  name: NodeName,
  ...rights,
  joinedAtWallMs: WallMs,
  /** That it joined by; none for the root. */
  token: TokenId.optional(),
  /** It is what this machine is until it starts from the network again. */
  machine: NodeName.optional(),
  /** Of the certificate that it was given last. */
  certificate: CertificateBytes,
  notAfterWallMs: WallMs,
})
export type StoredMember = z.infer<typeof StoredMember>

export const TokenOrder = z.object({
  ...rights,
  ttlMs: z.int().min(1000).max(TOKEN_TTL_MS_MAX),
  uses: z.int().min(1).max(TOKEN_USES_MAX),
  /**
   * Addresses of the root for the token, in place of those that the root knows itself: HOST or HOST:PORT, with the port
   * for the kind of member that joins by the token.
   */
  addresses: z.array(text(262)).max(2).optional(),
})
export type TokenOrder = z.infer<typeof TokenOrder>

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
  /** The token is refused until a restore is confirmed. */
  isSuspended: z.literal(true).optional(),
})
export type TokenView = z.infer<typeof TokenView>

/** Who asks for a token names a key of its own (../trust/sealed-box.ts), in base64url. */
export const TokenQuery = z.object({ key: z.base64url().length(43) })

export const TokenMade = TokenView.extend({
  /** The token, for that key alone: whoever else reads it could join in place of whom it is for. */
  sealed: z.base64(),
  /** For eyes: the other machine shows the same. */
  mesh: z.string(),
  /** What keeps other machines from using it. */
  notices: z.array(z.string()),
  /** Where a machine that has nothing of mesh gets it, and the hash of the key that the server has (RFC 7469). */
  install: z.object({ url: z.string(), pin: z.string() }).optional(),
})
export type TokenMade = z.infer<typeof TokenMade>

export const MemberView = z.object({
  name: z.string(),
  peerId: z.string(),
  ...rights,
  joinedAt: iso,
  expiresAt: iso,
  revoked: z.object({ by: z.string(), reason: z.string(), at: iso, since: iso }).optional(),
})
export type MemberView = z.infer<typeof MemberView>

export const RevokeOrder = z.object({
  reason: text(512).default(''),
  /** What it built from then on counts no more; 0: all of it. */
  sinceWallMs: WallMs.default(0),
  /** What was built from that is built again in requests that have ended, too. */
  rebuild: z.boolean().default(false),
})
export type RevokeOrder = z.infer<typeof RevokeOrder>

/** Requests that are told of a revocation; of each so many jobs. */
export const DISTRUSTED_REQUESTS_MAX = 200
export const DISTRUSTED_JOBS_MAX = 100

/** A request with something that rests on what a revoked member made. */
const Distrusted = z.object({
  request: z.string(),
  name: z.string(),
  user: z.string(),
  state: RequestState,
  /** What the member made itself comes first: `isDirect`. The others were built from that. */
  jobs: z.array(z.object({ id: z.string(), name: z.string(), isDirect: z.boolean() })),
  /** Of all, where `jobs` is cut. */
  jobCount: z.int(),
  /** All of them are built again, or were; otherwise some are what they were. */
  isRebuilt: z.boolean(),
})
export type Distrusted = z.infer<typeof Distrusted>

/** What became of a member's work. Asked again it tells the same, as far as the requests are still known. */
export const Revoked = z.object({
  member: MemberView,
  /** Ids of join tokens that it knew, and that are revoked too: others may have to be given a new one. */
  tokens: z.array(z.string()),
  /** What ran there, and runs elsewhere now. */
  restarted: z.array(z.object({ job: z.string(), name: z.string() })),
  /** The newest first. */
  distrusted: z.array(Distrusted),
  /** Further such requests. */
  more: z.int(),
})
export type Revoked = z.infer<typeof Revoked>

export const WhoAmI = z.object({
  user: z.string(),
  /** The node that answers for requests. */
  root: z.string(),
  /** In its short form; null where there is no mesh. */
  mesh: z.string().nullable(),
  roles: z.array(Role),
  tags: z.array(z.string()),
  /** What these roles allow: names of OPERATIONS; older nodes do not tell. */
  may: z.array(z.string()).optional(),
})
export type WhoAmI = z.infer<typeof WhoAmI>

/** Of bearer tokens that scripts and browsers show. */
export const PASS_MS_MAX = 30 * 24 * 3600_000
export const PASS_MS_DEFAULT = 12 * 3600_000
export const PassOrder = z.object({ ttlMs: z.int().min(1000).max(PASS_MS_MAX) })
/** A member without a daemon sends its certificate, and gets a `Joined` with a new one. Both are in base64. */
export const RenewalOrder = z.object({ certificate: z.base64().max(2 * CERTIFICATE_BYTES_MAX) })
export const Renewed = z.object({ joined: z.base64() })
export const PassMade = z.object({ pass: z.string() })
