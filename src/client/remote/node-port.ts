/**
 * The HTTP port of a node other than the client's own, which the client uses with a delegation. The port is only a
 * shortcut: after any failure the caller goes through its own node, which knows more routes and reports the errors.
 */
import { subtle } from 'node:crypto'
import { get, type IncomingMessage } from 'node:http'
import { promisify } from 'node:util'
import { zstdDecompress } from 'node:zlib'
import { BoundedMap } from '../../base/bounded-map.ts'
import { deadline, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { openHttpChannel } from '../../io/net/http-channel.ts'
import type { NodeAccess } from '../../wire/api/node-access.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { CLIENT_VERIFIES_HEADER, sha256, type BlobRef } from '../../wire/core/digest.ts'
import { DELEGATION_HEADER } from '../../wire/trust/delegation.ts'
import { JOB_FRAME_BYTES_MAX, JOB_STREAM_PATH } from '../../wire/work/job-messages.ts'
import type { HttpTarget } from './transport.ts'
import { TlsAgent } from './tls-agent.ts'

const PORTS_MAX = 2_048
const AGENT = { socketsMax: 64, reachMs: 500 }
const PORT_SILENCE_MS_MAX = 5_000
/** A port that has failed is not tried again for this long, unless its node restarts. */
const AVOID_MS = 5 * 60_000
const POOLED_BYTES_MIN = 256 * 1024
const CHUNK_BYTES = 1024 * 1024

const decompress = promisify(zstdDecompress)

/** Large outputs are hashed in the thread pool, while the main thread plans further compiles. */
const digestOf = async (bytes: Uint8Array<ArrayBuffer>): Promise<string> =>
  bytes.byteLength < POOLED_BYTES_MIN
    ? sha256(bytes)
    : Buffer.from(await subtle.digest('SHA-256', bytes)).toString('hex')

export interface TransferOptions {
  readonly signal?: AbortSignal | undefined
  readonly onProgress?: (() => void) | undefined
}

export async function* withProgress(
  pieces: AsyncIterable<Uint8Array>,
  { onProgress }: TransferOptions,
): AsyncIterable<Uint8Array> {
  for await (const piece of pieces) {
    onProgress?.()
    yield piece
  }
}

interface Connections {
  readonly agent: TlsAgent
  avoidedUntilMs: number
}

/** Connections outlast a build, which saves the next one its handshakes. */
const ports = new BoundedMap<string, Connections>(PORTS_MAX, (_, { agent }) => agent.destroy())

export class NodePort {
  readonly #clock: Clock
  readonly #access: NodeAccess
  readonly #connections: Connections

  constructor(clock: Clock, access: NodeAccess) {
    const { peerId, seq, url, certificate } = access
    const key = `${peerId} ${seq}`
    this.#clock = clock
    this.#access = access
    this.#connections = ports.get(key) ?? {
      agent: new TlsAgent({ clock }, new URL(url), { ...AGENT, certificate }),
      avoidedUntilMs: Number.NEGATIVE_INFINITY,
    }
    ports.setNewest(key, this.#connections)
  }

  openJobStream(): Promise<FrameChannel | undefined> {
    return this.#attempt(async (target) => {
      using limit = deadline(
        this.#clock,
        PORT_SILENCE_MS_MAX,
        () => new Error('the worker is silent'),
      )
      return await openHttpChannel(
        { ...target, path: JOB_STREAM_PATH, signal: limit.signal },
        { remotePeer: this.#access.peerId, frameBytesMax: JOB_FRAME_BYTES_MAX },
        async ({ statusCode }) => new Error(`the worker answered ${statusCode}`),
      )
    })
  }

  /** Returns the verified bytes. Throws only if the signal aborts. */
  download({ digest, size }: BlobRef, options: TransferOptions): Promise<Uint8Array | undefined> {
    const { signal } = options
    // Over loopback, compression costs more than it saves.
    const encoding = this.#access.url.startsWith('https:') ? 'zstd' : 'identity'
    return this.#attempt(async (target) => {
      const headers = {
        ...target.headers,
        [CLIENT_VERIFIES_HEADER]: '1',
        'accept-encoding': encoding,
      }
      const request = get({
        ...target,
        path: `/cas/${digest}`,
        headers,
        signal,
        timeout: PORT_SILENCE_MS_MAX,
      })
      request.once('timeout', () => {
        this.#avoid()
        request.destroy()
      })
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        request.once('response', resolve).on('error', reject)
      })
      if (response.statusCode !== 200) {
        response.resume()
        if (response.statusCode !== 404) this.#avoid()
        return undefined
      }
      const body = await collectBytes(withProgress(response, options), size)
      const bytes =
        response.headers['content-encoding'] === 'zstd'
          ? await decompress(body, {
              maxOutputLength: size,
              chunkSize: Math.min(size + 1, CHUNK_BYTES),
            })
          : body
      return (await digestOf(bytes)) === digest ? bytes : undefined
    }, signal)
  }

  async #attempt<T>(
    call: (target: HttpTarget) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T | undefined> {
    const { agent, avoidedUntilMs } = this.#connections
    const { token, delegation } = this.#access
    if (this.#clock.nowMs() < avoidedUntilMs) return undefined
    try {
      const headers = { authorization: `Bearer ${token}`, [DELEGATION_HEADER]: delegation }
      return await call({ agent, servername: '', headers })
    } catch (error) {
      signal?.throwIfAborted()
      // The node may just have closed an idle connection.
      if (!hasCode(error, 'ECONNRESET', 'EPIPE')) this.#avoid()
      return undefined
    }
  }

  #avoid(): void {
    this.#connections.avoidedUntilMs = this.#clock.nowMs() + AVOID_MS
  }
}
