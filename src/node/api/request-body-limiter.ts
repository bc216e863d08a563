/** Limits how many request bodies of one caller are buffered in memory at a time. Further ones wait unread. */
import type { IncomingMessage } from 'node:http'

/** Maximum number of buffered bodies per caller, equal to the client's concurrency. */
const BODIES_MAX = 8

export class RequestBodyLimiter {
  /** Completion promises of each caller's in-flight bodies. */
  readonly #underWay = new Map<string, Set<Promise<void>>>()

  /** Resolves when the request's body may be read, or its sender has disconnected. */
  async admit(asker: string, request: IncomingMessage): Promise<void> {
    if (!isGathered(request)) return
    const bodies = this.#underWay.get(asker) ?? new Set()
    this.#underWay.set(asker, bodies)
    const end = new Promise<void>((resolve) => {
      request.once('close', () => {
        bodies.delete(end)
        if (bodies.size === 0) this.#underWay.delete(asker)
        resolve()
      })
    })
    while (bodies.size >= BODIES_MAX && !request.closed) await Promise.race([...bodies, end])
    if (!request.closed) bodies.add(end)
  }
}

/** Returns whether the body is buffered. Reads and streamed blob uploads are not, and may last for hours. */
const isGathered = ({ method, headers }: IncomingMessage): boolean =>
  method !== 'GET' &&
  method !== 'HEAD' &&
  headers['content-type']?.startsWith('application/octet-stream') !== true
