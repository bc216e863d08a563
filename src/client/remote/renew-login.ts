/** Gets a new certificate for a member without a daemon, which keeps its key and its name. */
import { request, type IncomingMessage } from 'node:http'
import { deadline } from '../../base/clock.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { decodeObject, parseWith } from '../../wire/codec/cbor.ts'
import { HANDSHAKE_RESPONSE_BYTES_MAX, JoinResponse } from '../../wire/trust/handshake.ts'
import { RenewCertificateResponse } from '../../wire/api/members.ts'
import type { Context } from '../invocation/context.ts'
import { readLogin, writeLogin, type StoredLogin } from './login-file.ts'
import type { HttpTarget, OutgoingCall } from './transport.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const PATH = pathOf('POST /api/renewals')
/** Timeout of a renewal; short because it delays the user's command. */
const ANSWER_MS = 5_000

/** Requests a new certificate. Throws connection errors or the root's error. */
export async function fetchRenewedCertificate(
  { clock }: Context,
  login: StoredLogin,
  aim: (asked: OutgoingCall) => HttpTarget,
): Promise<StoredLogin> {
  const text = JSON.stringify({ certificate: Buffer.from(login.certificate).toString('base64') })
  const call = { method: 'POST', path: PATH } as const
  const to = aim({ ...call, text })
  const headers = { ...to.headers, 'content-type': 'application/json' }
  using limit = deadline(clock, ANSWER_MS, () => new Error('the root is slow'))
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request({ ...to, ...call, headers, signal: limit.signal }, resolve)
      .on('error', reject)
      .end(text)
  })
  const body = Buffer.from(await collectBytes(response, HANDSHAKE_RESPONSE_BYTES_MAX)).toString()
  const { joined } = parseWith(
    RenewCertificateResponse,
    parseApiResponse({ status: response.statusCode ?? 0, body }),
    'renewal',
  )
  const { certificate, successions } = decodeObject(
    JoinResponse,
    Buffer.from(joined, 'base64'),
    'renewal',
  )
  return { ...login, certificate, successions }
}

/** Saves the renewed certificate, unless the identity came from MESH_TOKEN or the login has changed since. */
export async function saveRenewedCertificate(
  { env }: Context,
  { seed, certificate, successions }: StoredLogin,
): Promise<void> {
  const stored = await readLogin(env)
  if (stored !== undefined && Buffer.compare(stored.seed, seed) === 0)
    await writeLogin(env, { ...stored, certificate, successions })
}
