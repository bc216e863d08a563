/** Limits how many request bodies of one caller are buffered in memory at a time. Further ones wait unread. */
import type { IncomingMessage } from 'node:http'
import { WeightedSemaphore } from '../../store/weighted-semaphore.ts'

/** Maximum number of buffered bodies per caller, equal to the client's concurrency. */
const BODIES_MAX = 8

export class RequestBodyLimiter {
  readonly #bodies = new WeightedSemaphore({ bytesMax: BODIES_MAX })

  /** Resolves when the request's body may be read, or its sender has disconnected. */
  async admit(asker: string, request: IncomingMessage): Promise<void> {
    if (!isGathered(request) || request.closed) return
    if (!this.#bodies.tryAcquire(1, asker)) {
      const gone = new AbortController()
      request.once('close', () => gone.abort())
      if (await this.#bodies.acquire(1, gone.signal, asker).catch(() => true)) return
    }
    if (request.closed) this.#bodies.release(1, asker)
    else request.once('close', () => this.#bodies.release(1, asker))
  }
}

/** Returns whether the body is buffered. Reads and streamed blob uploads are not, and may last for hours. */
const isGathered = ({ method, headers }: IncomingMessage): boolean =>
  method !== 'GET' &&
  method !== 'HEAD' &&
  headers['content-type']?.startsWith('application/octet-stream') !== true
