/** `POST /api/token-uses`: a node reports that it has accepted a token which expires soon. */
import * as z from 'zod'
import { DigestHex } from '../core/digest.ts'
import { WallMs } from './certificate.ts'

/** How long before a token's expiry `mesh status` warns. It is more than a week, so that weekly jobs are noticed. */
export const TOKEN_WARNING_MS = 10 * 24 * 3600_000
/** A token that lasts no longer than this is meant for one task, and causes no warning. */
export const SHORT_TOKEN_MS = 25 * 3600_000

export const TokenUse = z.discriminatedUnion('kind', [
  z.object({
    kind: z.literal('bearer'),
    user: z.string().regex(/^[!-~]{1,256}$/),
    notAfterWallMs: WallMs,
  }),
  z.object({ kind: z.literal('cache'), digest: DigestHex, notAfterWallMs: WallMs }),
])
export type TokenUse = z.infer<typeof TokenUse>

export const keyOfTokenUse = (use: TokenUse): string =>
  use.kind === 'cache' ? use.digest : `${use.user} ${use.notAfterWallMs}`
