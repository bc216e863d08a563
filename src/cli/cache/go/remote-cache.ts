/** A fault-tolerant client of a named cache for Go: errors count as misses, and a failing cache is disabled. */
import { setMaxListeners } from 'node:events'
import { createReadStream } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import * as z from 'zod'
import { deadline, idleDeadline, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { raceWithAbort } from '../../../base/or-aborted.ts'
import { truncateText } from '../../../base/truncate-text.ts'
import { formatSize, plural } from '../../../base/units.ts'
import { collectBytes } from '../../../io/async/collect-bytes.ts'
import { VALUE_BYTES_MAX } from '../../../wire/caches/caches.ts'
import type { CacheHttpClient } from './endpoint.ts'
import type { GoObject, IncomingObject } from './object-files.ts'

export const GO_IDLE_TIMEOUT_MS = 10_000
/** Total timeout per transfer, for servers that trickle data. */
const GO_TRANSFER_MS = 120_000
export const GO_UPLOAD_FLUSH_MS = 30_000
/** Number of failed requests, excluding timeouts, after which the cache is disabled for this run. */
const GO_FAILURES_MAX = 3
const GO_UPLOADS_MAX = 4
/** Maximum number of queued uploads. Further objects are not uploaded. */
const GO_WAITING_UPLOADS_MAX = 50_000
const TEXT_BYTES_MAX = 64 * 1024
const REASON_CHARS_MAX = 300

const Rights = z.object({ mayWrite: z.boolean() })
const Explained = z.object({ detail: z.string() })

interface Deps {
  readonly clock: Clock
  readonly open: () => Promise<CacheHttpClient>
  readonly tell: (text: string) => void
}

interface Answer {
  readonly status: number
  readonly headers: IncomingMessage['headers']
  readonly pieces: AsyncIterable<Uint8Array>
}

export class RemoteCache {
  readonly #deps: Deps
  readonly #stopped = new AbortController()
  #endpoint: Promise<CacheHttpClient> | undefined
  /** The caller's permissions, fetched lazily so that a build with only local hits never waits for the network. */
  #rights: Promise<z.infer<typeof Rights> | undefined> | undefined
  #failureCount = 0
  #takesUploads = true
  #hasLeftOut = false
  readonly #waiting = new Map<string, GoObject>()
  readonly #uploaders = new Set<Promise<void>>()

  constructor(deps: Deps) {
    this.#deps = deps
    // Each request adds an abort listener; the number of requests is limited elsewhere.
    setMaxListeners(0, this.#stopped.signal)
  }

  /** Downloads an action's object through `store`, which verifies it. Returns undefined on a miss. */
  async fetch(
    action: string,
    store: (incoming: IncomingObject) => Promise<GoObject>,
  ): Promise<GoObject | undefined> {
    if ((await this.#askRights()) === undefined) return undefined
    return this.#exchange({ key: keyOf(action) }, async (answer) => {
      const { status, headers, pieces } = answer
      if (status === 404 && headers['mesh-miss'] === undefined) return void (await textOf(answer))
      if (status !== 200) throw await refusalOf(answer)
      // A compressing proxy marks the ETag as weak.
      const digest = /^(?:W\/)?"(.*)"$/.exec(headers.etag ?? '')?.[1] ?? 'given in an etag'
      return store({ digest, size: Number(headers['content-length'] ?? 0), pieces })
    })
  }

  upload(action: string, object: GoObject): void {
    if (!this.#takesUploads) return
    if (this.#waiting.size >= GO_WAITING_UPLOADS_MAX)
      return this.#leaveOut(`${GO_WAITING_UPLOADS_MAX} uploads are waiting`)
    this.#waiting.set(action, object)
    if (this.#uploaders.size >= GO_UPLOADS_MAX) return
    const uploader: Promise<void> = this.#uploadWaiting(() => this.#uploaders.delete(uploader))
    this.#uploaders.add(uploader)
  }

  /** Aborts all requests and disables the cache. Only the first call prints its `reason`. */
  stop(reason?: string): void {
    if (this.#stopped.signal.aborted) return
    this.#stopped.abort(new Error('the cache is not used'))
    this.#endUploads()
    if (reason !== undefined) this.#deps.tell(reason)
  }

  /** Finishes the uploads, for at most `GO_UPLOAD_FLUSH_MS`. */
  async close(): Promise<void> {
    const limit = this.#deps.clock.setTimer(GO_UPLOAD_FLUSH_MS, () => {
      const left = plural(this.#waiting.size + this.#uploaders.size, 'upload')
      this.stop(`${left} did not finish within ${GO_UPLOAD_FLUSH_MS / 1000} s after the build`)
    })
    await Promise.all(this.#uploaders)
    limit.cancel()
    this.stop()
    // Do not wait: an endpoint that is still being located has no connections to close.
    void this.#endpoint?.then(
      (endpoint) => endpoint[Symbol.dispose](),
      () => undefined,
    )
  }

  #askRights(): Promise<z.infer<typeof Rights> | undefined> {
    return (this.#rights ??= this.#exchange({ key: '', failuresMax: 1 }, async (answer) => {
      if (answer.status !== 200) throw await refusalOf(answer)
      const rights = Rights.safeParse(jsonOf(await textOf(answer))).data
      if (rights === undefined) throw new Error('the answer is not that of a mesh cache')
      return rights
    }))
  }

  /** Drains the upload queue. Calls `onEnd` synchronously once it is empty, so that no new upload is stranded. */
  async #uploadWaiting(onEnd: () => void): Promise<void> {
    if ((await this.#askRights())?.mayWrite !== true) this.#endUploads()
    for (const [action, object] of this.#waiting) {
      this.#waiting.delete(action)
      await this.#exchange({ key: keyOf(action), object }, async (answer) => {
        if (answer.status < 300) return void (await textOf(answer))
        const refusal = await refusalOf(answer)
        if (answer.status === 413)
          return this.#leaveOut(`${formatSize(object.size)}: ${refusal.message}`)
        if (![403, 503, 507].includes(answer.status)) throw refusal
        // Disable only uploads: downloads may still work.
        if (this.#takesUploads) this.#deps.tell(`the cache takes no uploads: ${refusal.message}`)
        this.#endUploads()
      })
    }
    onEnd()
  }

  #endUploads(): void {
    this.#takesUploads = false
    this.#waiting.clear()
  }

  #leaveOut(reason: string): void {
    if (!this.#hasLeftOut) this.#deps.tell(`not all objects are uploaded: ${reason}`)
    this.#hasLeftOut = true
  }

  /** Sends a request with timeouts and passes the response to `read`. Returns undefined on failure. */
  async #exchange<T>(
    {
      key,
      object,
      failuresMax = GO_FAILURES_MAX,
    }: { readonly key: string; readonly object?: GoObject; readonly failuresMax?: number },
    read: (answer: Answer) => Promise<T>,
  ): Promise<T | undefined> {
    if (this.#stopped.signal.aborted) return undefined
    const { clock, open } = this.#deps
    using whole = deadline(
      clock,
      GO_TRANSFER_MS,
      () => new Error(`a transfer took over ${GO_TRANSFER_MS / 1000} s`),
      this.#stopped.signal,
    )
    using limit = idleDeadline(
      clock,
      GO_IDLE_TIMEOUT_MS,
      () => new Error(`it was silent for ${GO_IDLE_TIMEOUT_MS / 1000} s`),
      whole.signal,
    )
    const { signal, heard } = limit
    let response: IncomingMessage | undefined
    try {
      const endpoint = await raceWithAbort((this.#endpoint ??= open()), signal)
      const body = object && {
        size: object.size,
        open: () => watched(createReadStream(object.path), heard),
      }
      response = await endpoint.send({ key, signal, ...(body && { body }) })
      const { statusCode: status = 0, headers } = response
      return await read({ status, headers, pieces: watched(response, heard) })
    } catch (error) {
      response?.destroy()
      const isGone = signal.aborted || hasCode(error, 'ECONNREFUSED')
      if (isGone || ++this.#failureCount >= failuresMax)
        this.stop(`the cache is not used: ${messageOf(signal.aborted ? signal.reason : error)}`)
      else if (hasCode(error, 'MESH0502') && this.#failureCount === 1)
        this.#deps.tell(`a damaged download counts as a miss: ${messageOf(error)}`)
      return undefined
    }
  }
}

const keyOf = (action: string): string => `go/${action}`

async function* watched(
  pieces: AsyncIterable<Uint8Array>,
  onPiece: () => void,
): AsyncIterable<Uint8Array> {
  let size = 0
  for await (const piece of pieces) {
    size += piece.byteLength
    if (size > VALUE_BYTES_MAX)
      throw new MeshError('MESH0211', `a value is over ${formatSize(VALUE_BYTES_MAX)}`)
    onPiece()
    yield piece
  }
}

const textOf = async ({ pieces }: Answer): Promise<string> =>
  Buffer.from(await collectBytes(pieces, TEXT_BYTES_MAX)).toString()

function jsonOf(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined // Not JSON, such as a proxy's HTML page. Schema validation then fails.
  }
}

async function refusalOf(answer: Answer): Promise<Error> {
  const text = await textOf(answer)
  const isText = answer.headers['content-type']?.startsWith('text/plain') === true
  const said =
    answer.headers['mesh-miss'] ??
    Explained.safeParse(jsonOf(text)).data?.detail ??
    (isText ? text : '')
  const reason = truncateText(String(said).trim(), REASON_CHARS_MAX)
  return new Error(reason === '' ? `it answered ${answer.status}` : `${reason} (${answer.status})`)
}
