/** Limits how many request bodies of one caller are buffered in memory at a time. Further ones wait unread. */
import type { IncomingMessage } from 'node:http'

/** As many as a client sends at once. */
const BODIES_MAX = 8

export class Bodies {
  /** By asker: the ends of those that are under way. */
  readonly #underWay = new Map<string, Set<Promise<void>>>()

  /** Resolves when this one may be read, or when its sender has left. */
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

/** Questions have no body, and blobs of their own go to the disk as they come: either may take hours. */
const isGathered = ({ method, headers }: IncomingMessage): boolean =>
  method !== 'GET' &&
  method !== 'HEAD' &&
  headers['content-type']?.startsWith('application/octet-stream') !== true
