/** Contacts the mesh for `mesh with` in the background, so that the build need not wait for it. */
import { availableParallelism } from 'node:os'
import { sleep } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { Status } from '../../wire/api/api.ts'
import { sha256 } from '../../wire/core/digest.ts'
import type { LocalCache } from '../job/local-cache.ts'
import { hasCoordinator } from './watchdog.ts'

/** How long a tool with a fixed job count waits for the size of the mesh. */
const START_MS = 200
/** A shorter command waits this long from its start for its page, unless the mesh was silent the last time too. */
const PAGE_MS = 3_000
const RETRY_MS = 3_000
/** The assumed size of a mesh that has never answered, for each local CPU. */
const CPUS_ASSUMED = 4
const LAST_CPUS = sha256('last CPUs')
const WAS_SILENT = sha256('was silent')

export class MeshContact implements Disposable {
  /** Set once the mesh has answered. */
  status: Status | undefined
  /** The first attempt. Rejects with the node's error. */
  readonly first: Promise<void>
  readonly #context: Context
  readonly #ended = new AbortController()
  readonly #startMs: number
  #client: Client | undefined

  constructor(context: Context, args: Arguments, onAnswer: (client: Client) => void) {
    this.#context = context
    this.#startMs = context.clock.nowMs()
    const { signal } = this.#ended
    const ask = async (): Promise<void> => {
      const client = (this.#client ??= await openClient(context, args, { patienceMs: 0 }))
      const status = await client.call('GET /api/status', Status, { signal })
      if (!hasCoordinator(status)) return
      this.status = status
      onAnswer(client)
    }
    this.first = ask()
    const retry = async (): Promise<void> => {
      while (this.status === undefined) {
        await sleep(context.clock, RETRY_MS, signal)
        await ask().catch(() => undefined)
      }
    }
    // The compiles report errors of the mesh.
    this.first.then(retry, retry).catch(() => undefined)
  }

  /** Returns the CPUs of the mesh, or its last known size if it is slow to answer. */
  async cpus(cache: LocalCache): Promise<number> {
    if (await this.#settlesBy(START_MS)) return this.status?.cpus.total ?? 0
    return this.lastCpus(cache)
  }

  lastCpus(cache: LocalCache): number {
    return Number(
      cache.get('stamp', LAST_CPUS)?.toString() ?? CPUS_ASSUMED * availableParallelism(),
    )
  }

  /** Call after the command. Returns false if the mesh is still silent. */
  async finish(cache: LocalCache): Promise<boolean> {
    const wasSilent = cache.get('stamp', WAS_SILENT)?.toString() === 'true'
    const isSilent = !(await this.#settlesBy(wasSilent ? START_MS : PAGE_MS))
    if (isSilent !== wasSilent) cache.set('stamp', WAS_SILENT, Buffer.from(String(isSilent)))
    if (this.status) cache.set('stamp', LAST_CPUS, Buffer.from(String(this.status.cpus.total)))
    return !isSilent
  }

  #settlesBy(sinceStartMs: number): Promise<boolean> {
    const { clock } = this.#context
    const settled = Promise.allSettled([this.first]).then(() => true)
    const limitMs = this.#startMs + sinceStartMs - clock.nowMs()
    return withTimeoutFallback(clock, settled, { limitMs, late: false })
  }

  [Symbol.dispose](): void {
    this.#ended.abort()
    this.#client?.[Symbol.dispose]()
  }
}
