/** Routes for local builds (`mesh jobserver`): each is sent its share of the CPUs while it is connected. */
import type { ServerResponse } from 'node:http'
import type { FastifyInstance } from 'fastify'
import type { LocalBuildCpuGrant } from '../../wire/machines/local-build.ts'
import type { LocalBuildCpus } from '../machine/local-build-cpu-pool.ts'
import { serveRoute } from './serve-route.ts'

/** Registers the routes. Without a worker, `takers` returns undefined and builds get all the CPUs they request. */
export function addLocalBuildRoutes(
  app: FastifyInstance,
  takers: () => LocalBuildCpus | undefined,
): void {
  serveRoute(app, 'POST /api/local-builds', ({ reply, body }) => {
    const { cpus, pid } = body()
    const share = new ShareStream(reply.raw)
    const taking = takers()?.take({ cpus, pid, onShare: (now) => share.tell(now) })
    reply.hijack()
    reply.raw.once('close', () => taking?.[Symbol.dispose]())
    reply.raw.writeHead(200, {
      'content-type': 'application/x-ndjson',
      'cache-control': 'no-store',
    })
    share.tell(taking?.cpus ?? cpus)
    // The client may have disconnected before the handler ran.
    if (reply.raw.destroyed) taking?.[Symbol.dispose]()
  })
}

/** Streams CPU shares to a client. A slow reader skips to the latest value. */
class ShareStream {
  readonly #response: ServerResponse
  #latest: number | undefined
  #told: number | undefined
  #isWriting = false

  constructor(response: ServerResponse) {
    this.#response = response
  }

  tell(cpus: number): void {
    this.#latest = cpus
    if (this.#isWriting || this.#told === cpus || this.#response.destroyed) return
    this.#told = cpus
    this.#isWriting = true
    const line: LocalBuildCpuGrant = { cpus }
    this.#response.write(`${JSON.stringify(line)}\n`, () => {
      this.#isWriting = false
      if (this.#latest !== undefined) this.tell(this.#latest)
    })
  }
}
