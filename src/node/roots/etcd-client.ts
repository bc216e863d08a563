/** Calls etcd by gRPC, at one member at a time. After a failure the next call goes to the next member. */
import { readFileSync } from 'node:fs'
import { connect, constants, type ClientHttp2Session, type IncomingHttpHeaders } from 'node:http2'
import { getCACertificates, type SecureContextOptions } from 'node:tls'
import { setPeerTimeout, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { decodeTextOrThrow } from '../../base/text.ts'
import { formatDuration } from '../../base/units.ts'
import { encode, Message, set } from '../../gateway/grpc/protobuf.ts'
import type { EtcdCredentials } from '../config/ha-settings.ts'
import * as proto from './etcd-fields.ts'

const FRAME_HEAD_BYTES = 5
const WINDOW_BYTES = 8 * 1024 ** 2
/** Login timeout, which allows for etcd's slow bcrypt password check. */
const LOGIN_MS = 3_000
/** gRPC statuses after which the next etcd member is tried: UNKNOWN, DEADLINE_EXCEEDED and UNAVAILABLE. */
const OF_THE_MEMBER = new Set([2, 4, 14])
const ADVICE: readonly (readonly [RegExp, string])[] = [
  [/space exceeded/, 'etcd is at its quota: run etcdctl compact, defrag and alarm disarm'],
  [/no leader|timed out/, 'etcd has no quorum: start its other members'],
  [
    /auth|user name|permission denied/,
    'check --etcd-user and --etcd-password-file; the user needs readwrite on the prefix',
  ],
  [/certificate|SSL|TLS/i, 'check --etcd-ca, --etcd-cert and --etcd-key'],
]

type Method = `${'KV' | 'Lease' | 'Auth'}/${string}`

export class EtcdClient implements Disposable {
  readonly urls: readonly string[]
  readonly access: EtcdCredentials
  readonly #clock: Clock
  #at = 0
  #session: ClientHttp2Session | undefined
  #token: Promise<string> | undefined

  /** Throws MESH0104 if a credential file is unreadable. The files are reread for each connection. */
  constructor(clock: Clock, urls: readonly string[], access: EtcdCredentials) {
    this.#clock = clock
    this.urls = urls
    this.access = access
    this.#tls()
    this.#password()
  }

  /** Makes one call without retries. Throws MESH0117, in which case a write may still have taken effect. */
  async call(method: Method, request: Uint8Array, limitMs: number): Promise<Message> {
    const login = this.access.user === undefined ? undefined : (this.#token ??= this.#logIn())
    try {
      return await this.#call(method, request, limitMs, await login)
    } catch (error) {
      // Log in again next time: tokens expire, and do not survive a restart of the etcd member.
      if (this.#token === login) this.#token = undefined
      throw error
    }
  }

  async #logIn(): Promise<string> {
    const request = encode(
      set(proto.AUTHENTICATE_REQUEST.name, this.access.user ?? ''),
      set(proto.AUTHENTICATE_REQUEST.password, this.#password()),
    )
    return (await this.#call('Auth/Authenticate', request, LOGIN_MS, undefined)).get(
      proto.AUTHENTICATE_RESPONSE.token,
    )
  }

  async #call(
    method: Method,
    request: Uint8Array,
    limitMs: number,
    token: string | undefined,
  ): Promise<Message> {
    const url = this.urls[this.#at] ?? ''
    let session: ClientHttp2Session | undefined
    let isOfTheMember = true
    try {
      session = this.#open(url)
      const { head, body } = await exchange(this.#clock, session, {
        method,
        request,
        limitMs,
        token,
      })
      const status = Number(head['grpc-status'])
      if (status === 0) return messageIn(body)
      isOfTheMember = Number.isNaN(status) || OF_THE_MEMBER.has(status)
      throw new Error(
        String(head['grpc-message'] ?? `it is no etcd, and answers ${String(head[':status'])}`),
      )
    } catch (error) {
      if (isOfTheMember && session === this.#session) {
        this[Symbol.dispose]()
        this.#at = (this.#at + 1) % this.urls.length
      }
      const reason = messageOf(
        error instanceof Error && error.cause instanceof Error ? error.cause : error,
      ).trim()
      const hints = ADVICE.flatMap(([form, advice]) => (form.test(reason) ? [advice] : []))
      throw new MeshError('MESH0117', `etcd at ${url}: ${reason}`, { hints })
    }
  }

  #open(url: string): ClientHttp2Session {
    if (this.#session?.closed === false && !this.#session.destroyed) return this.#session
    const tls = url.startsWith('https:') ? this.#tls(true) : {}
    const session = connect(url, {
      ...tls,
      maxSessionMemory: 64,
      settings: { initialWindowSize: WINDOW_BYTES },
    })
    // Ignore session errors, since each stream also receives them.
    session.on('error', () => undefined)
    session.once('connect', () => session.setLocalWindowSize(WINDOW_BYTES))
    return (this.#session = session)
  }

  #tls(needsAuthorities = false): SecureContextOptions {
    const { ca, cert, key } = this.access
    const trusted = (): string[] => [
      ...getCACertificates('default'),
      ...getCACertificates('system'),
    ]
    return {
      ...(ca === undefined ? needsAuthorities && { ca: trusted() } : { ca: readSettingFile(ca) }),
      ...(cert !== undefined && { cert: readSettingFile(cert), key: readSettingFile(key ?? cert) }),
    }
  }

  #password(): string {
    const { passwordFile } = this.access
    return passwordFile === undefined
      ? ''
      : decodeTextOrThrow(readSettingFile(passwordFile), passwordFile).replace(/\r?\n$/, '')
  }

  [Symbol.dispose](): void {
    this.#session?.destroy()
    this.#session = undefined
  }
}

/** Unwraps a gRPC frame and checks its length, since protobuf truncated between two fields would still parse. */
function messageIn(frame: Buffer): Message {
  const bytes = frame.subarray(FRAME_HEAD_BYTES)
  if (
    frame.byteLength < FRAME_HEAD_BYTES ||
    frame[0] !== 0 ||
    frame.readUInt32BE(1) !== bytes.byteLength
  )
    throw new Error(`the answer of ${frame.byteLength} bytes is not one whole gRPC message`)
  return new Message(bytes)
}

export function readSettingFile(path: string): Buffer {
  try {
    return readFileSync(path)
  } catch (error) {
    throw new MeshError('MESH0104', `a file of [ha] cannot be read: ${messageOf(error)}`, {
      where: path,
    })
  }
}

function exchange(
  clock: Clock,
  session: ClientHttp2Session,
  call: { method: Method; request: Uint8Array; limitMs: number; token: string | undefined },
): Promise<{ head: IncomingHttpHeaders; body: Buffer }> {
  const { method, request, limitMs, token } = call
  return new Promise((resolve, reject) => {
    const stream = session.request({
      ':method': 'POST',
      ':path': `/etcdserverpb.${method}`,
      'content-type': 'application/grpc',
      te: 'trailers',
      // Makes an etcd member without a quorum fail immediately.
      hasleader: 'true',
      ...(token !== undefined && { token }),
    })
    const timer = setPeerTimeout(clock, limitMs, () => {
      reject(new Error(`the call timed out after ${formatDuration(limitMs)}`))
      stream.close(constants.NGHTTP2_CANCEL)
    })
    const head: IncomingHttpHeaders = {}
    const pieces: Buffer[] = []
    const onHeaders = (headers: IncomingHttpHeaders): void => void Object.assign(head, headers)
    stream.on('response', onHeaders).on('trailers', onHeaders).on('error', reject)
    stream.on('data', (piece: Buffer) => pieces.push(piece))
    stream.on('close', () => {
      timer.cancel()
      if (':status' in head && (stream.rstCode === 0 || 'grpc-status' in head))
        resolve({ head, body: Buffer.concat(pieces) })
      else reject(new Error('the connection was closed'))
    })
    const frame = Buffer.alloc(FRAME_HEAD_BYTES)
    frame.writeUInt32BE(request.byteLength, 1)
    stream.end(Buffer.concat([frame, request]))
  })
}
