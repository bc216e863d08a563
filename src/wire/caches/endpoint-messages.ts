/** Calls between endpoints, which serve the same clients behind a load balancer. They travel on `/mesh/cache/1`. */
import * as z from 'zod'
import { BlobRefWire, DigestBytes, DigestHex } from '../core/digest.ts'
import { text } from '../core/names.ts'
import { WallMs } from '../trust/certificate.ts'
import { PROOF_BYTES_MAX } from '../trust/proof.ts'

export const LOGINS_PER_CALL_MAX = 100
export const OUTPUTS_PER_CALL_MAX = 2_000

/** A login link or a session of the dashboard. `id` is the hash of the secret that the browser has. */
export const Login = z.object({
  id: DigestHex,
  untilWallMs: WallMs,
  /** The user's bearer token, encrypted with the browser's secret. Null after the link's use or a logout. */
  encrypted: z
    .base64()
    .max(2 * PROOF_BYTES_MAX)
    .nullable(),
})
export type Login = z.infer<typeof Login>

export const EndpointCall = z.discriminatedUnion('kind', [
  /** Replicates dashboard logins. `isComplete` marks the end of the initial full sync on a new connection. */
  z.object({
    kind: z.literal('logins'),
    logins: z.array(Login).max(LOGINS_PER_CALL_MAX),
    isComplete: z.boolean(),
  }),
  /** Output files of actions, each with the tree that contains it. */
  z.object({
    kind: z.literal('outputs'),
    files: z.array(z.tuple([DigestBytes, BlobRefWire])).max(OUTPUTS_PER_CALL_MAX),
  }),
  /** Queries how many clients wait for a Remote Execution API operation. */
  z.object({ kind: z.literal('watchers'), operation: text(512) }),
  z.object({ kind: z.literal('size'), digest: DigestBytes }),
])
export type EndpointCall = z.infer<typeof EndpointCall>

export const EndpointResponse = z.object({ value: z.int().min(0).nullable() })
export type EndpointResponse = z.infer<typeof EndpointResponse>
