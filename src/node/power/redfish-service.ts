/** HTTPS client for a Redfish service (DSP0266): certificate checks, redirects and error mapping. */
import { STATUS_CODES } from 'node:http'
import { connect } from 'node:tls'
import { Agent, buildConnector, request, type Dispatcher } from 'undici'
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { fingerprintMismatch } from '../../io/net/fingerprint-tls.ts'
import { openRedirectingAgent } from '../../io/net/external-http.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { BusyError, type PowerDriverDeps, type PowerTarget } from './driver.ts'
import type { PowerAddress } from './power-address.ts'

const CONNECT_MS = 10_000
const ANSWER_MS = 60_000
const ANSWER_BYTES_MAX = 1024 * 1024
const REDIRECTS_MAX = 5
const REDIRECTS = new Set([301, 302, 303, 307, 308])

const Told = z.object({
  error: z.object({
    message: z.string(),
    '@Message.ExtendedInfo': z.array(z.object({ Message: z.string() })).optional(),
  }),
})

interface Answer {
  readonly status: number
  readonly text: string
  /** The Location and Retry-After headers; empty if absent. */
  readonly location: string
  readonly retryAfter: string
}

/** Sends a request with `order` as its body. The method defaults to POST with a body, and GET without. */
type Ask = <T>(schema: z.ZodType<T>, path: string, order?: object, method?: string) => Promise<T>

export function redfishService(
  { url, fingerprint }: Extract<PowerAddress, { kind: 'redfish' }>,
  { user = '', password = '' }: PowerTarget,
  { clock, signal }: PowerDriverDeps,
): Ask {
  const { origin, hostname, port } = new URL(url)
  const authorization = `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`
  const exchange = async (place: URL, method: string, order?: object): Promise<Answer> => {
    // Never send the password to another host, even if a redirect or a link in a response points there.
    if (place.origin !== origin)
      throw new MeshError('MESH0604', `${origin} refers to another origin: ${place.href}`, {
        hints: [`if that is the controller: --power redfish:${place.origin}`],
      })
    const dispatcher = fingerprint === undefined ? outward(origin) : trustingOnly(fingerprint)
    try {
      const {
        statusCode: status,
        headers,
        body,
      } = await request(place, {
        dispatcher,
        signal,
        method,
        headers: { authorization, accept: 'application/json', 'content-type': 'application/json' },
        ...(order === undefined ? {} : { body: JSON.stringify(order) }),
      })
      const text = new TextDecoder().decode(await collectBytes(body, ANSWER_BYTES_MAX))
      const header = (name: string): string => String(headers[name] ?? '')
      return { status, text, location: header('location'), retryAfter: header('retry-after') }
    } catch (error) {
      if (!isUnknownAuthority(error)) throw error
      const shown = await shownBy(hostname, Number(port || 443))
      throw new MeshError('MESH0604', `no trusted CA has signed the certificate of ${origin}`, {
        hints: [`if it is the right one, trust it alone: --power redfish:${origin}#${shown}`],
        cause: error,
      })
    } finally {
      await dispatcher.destroy()
    }
  }
  return async (schema, path, order, method = order === undefined ? 'GET' : 'POST') => {
    let place = new URL(path, origin)
    let answer = await exchange(place, method, order)
    let isDone = false
    for (let count = 1; REDIRECTS.has(answer.status) && answer.location !== ''; count += 1) {
      if (count > REDIRECTS_MAX)
        throw new MeshError(
          'MESH0606',
          `${origin}${path} redirects more than ${REDIRECTS_MAX} times`,
        )
      place = new URL(answer.location, place)
      // After 303 See Other the action has been performed, and must not be sent again.
      isDone ||= answer.status === 303
      answer = await (isDone ? exchange(place, 'GET') : exchange(place, method, order))
    }
    if (answer.status >= 300) throw refusal(place.href, answer, clock.wallMs())
    return parseWith(
      schema,
      answer.text === '' ? {} : JSON.parse(answer.text),
      `answer of ${origin}`,
    )
  }
}

const outward = (origin: string): Dispatcher =>
  openRedirectingAgent(origin, {
    connectMs: CONNECT_MS,
    headersTimeout: ANSWER_MS,
    bodyTimeout: ANSWER_MS,
    connections: 1,
  })

/** Returns a dispatcher that trusts only the certificate with this fingerprint, regardless of its issuer. */
function trustingOnly(fingerprint: Digest): Dispatcher {
  const open = buildConnector({
    rejectUnauthorized: false,
    timeout: CONNECT_MS,
    // Disable session resumption, since a resumed session presents no certificate.
    maxCachedSessions: 0,
  })
  return new Agent({
    headersTimeout: ANSWER_MS,
    bodyTimeout: ANSWER_MS,
    connect(options, done) {
      open(options, (...[error, socket]) => {
        if (error !== null) return done(error, null)
        const fault =
          'getPeerX509Certificate' in socket
            ? fingerprintMismatch(socket, fingerprint)
            : 'speaks no TLS'
        if (fault === undefined) return done(null, socket)
        socket.destroy()
        done(new MeshError('MESH0604', `${options.hostname} ${fault}`), null)
      })
    },
  })
}

const isUnknownAuthority = (error: unknown): boolean =>
  hasCode(
    error,
    'DEPTH_ZERO_SELF_SIGNED_CERT',
    'SELF_SIGNED_CERT_IN_CHAIN',
    'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
    'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
    'ERR_TLS_CERT_ALTNAME_INVALID',
    'CERT_HAS_EXPIRED',
  )

/** Returns the sha256 of the server's certificate, without sending a request. */
function shownBy(host: string, port: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host, port, rejectUnauthorized: false, timeout: CONNECT_MS }, () => {
      const raw = socket.getPeerX509Certificate()?.raw
      socket.destroy()
      resolve(raw === undefined ? '' : sha256(raw))
    })
    socket.once('error', reject).once('timeout', () => socket.destroy(new Error('no answer')))
  })
}

function refusal(
  place: string,
  { status, text, retryAfter }: Answer,
  nowWallMs: number,
): MeshError {
  if (status === 401 || status === 403)
    return new MeshError('MESH0603', `${place} refuses the user or the password`, {
      hints: ['--user NAME --secret SECRET, with the password in: mesh secret set SECRET'],
    })
  const { data } = Told.safeParse(parsed(text))
  const [info] = data?.error['@Message.ExtendedInfo'] ?? []
  const said = info?.Message ?? data?.error.message ?? ''
  const message = `${place} answers ${status}: ${said || (STATUS_CODES[status] ?? 'no reason given')}`
  // Retry-After is a number of seconds or a date (RFC 9110, 10.2.3).
  const afterMs = /^\d+$/.test(retryAfter)
    ? Number(retryAfter) * 1000
    : Date.parse(retryAfter) - nowWallMs
  return afterMs > 0 ? new BusyError(message, afterMs) : new MeshError('MESH0606', message)
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
