/**
 * What a process knows of one mesh: its status, and the stamp that changes whenever it invalidates results. `mesh with`
 * and the compiles below it share this, and so do later builds, which can then start without a round trip.
 */
import { availableParallelism } from 'node:os'
import { BoundedMap } from '../../base/bounded-map.ts'
import { deadline, type Timer } from '../../base/clock.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { CacheValidityStamp, Status } from '../../wire/api/api.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { LocalCache } from '../job/local-cache.ts'
import type { CompileSettings } from '../local/settings.ts'
import { hasCoordinator, noRoot } from './watchdog.ts'
import { routeOf, USER_PLACES } from './wrapper.ts'

const CONTACTS_MAX = 16
/** How long a tool with a fixed job count waits for the size of a mesh that has never answered. */
const START_MS = 200
/** The assumed size of such a mesh, for each local CPU. */
const CPUS_ASSUMED = 4
/** A local hit trusts a stamp of up to this age. */
const STAMP_MS = 30_000
/** The resident process renews the stamp in time, until it has not been used for the longer period. */
const RENEWAL = { everyMs: 20_000, idleMs: 5 * 60_000 }
const STAMP_WAIT_MS = 3_000

const contacts = new BoundedMap<string, MeshContact>(CONTACTS_MAX, (_, one) => one.close())

export const lastKnownStamp = (cache: LocalCache): string | undefined =>
  cache.get('stamp', sha256('last known'))?.toString()

export class MeshContact {
  /** The last answer of a mesh with a root. */
  status: Status | undefined
  #statusAtMs = -Infinity
  readonly #context: Context
  readonly #args: Arguments
  readonly #cache: LocalCache
  readonly #isResident: boolean
  readonly #lifetime = new AbortController()
  #asking: Promise<boolean> | undefined
  #askingStamp: Promise<string | undefined> | undefined
  /** The wall clock also advances while a laptop sleeps. */
  #stamp: { readonly value: string | undefined; readonly askedAtWallMs: number } | undefined
  #usedAtMs = 0
  #renewal: Timer | undefined

  /** `context` must outlast its command. */
  static of(
    context: Context,
    args: Arguments,
    { settings, isResident }: { readonly settings: CompileSettings; readonly isResident: boolean },
  ): MeshContact {
    const route = Object.values(routeOf(context, (name) => args.text(name)))
    const login = ['MESH_TOKEN', ...USER_PLACES].map((name) => context.env[name])
    const key = [...route, ...login, settings.directory, settings.bytesMax].join()
    const contact =
      contacts.get(key) ??
      new MeshContact(context, args, new LocalCache(context, settings), isResident)
    if (isResident) contacts.setNewest(key, contact)
    contact.#usedAtMs = context.clock.nowMs()
    return contact
  }

  static closeAll(): void {
    for (const contact of contacts.values()) contact.close()
  }

  private constructor(context: Context, args: Arguments, cache: LocalCache, isResident: boolean) {
    this.#context = context
    this.#args = args
    this.#cache = cache
    this.#isResident = isResident
  }

  /** Opens a client that does not wait for a node to start. */
  connect(): Promise<Client> {
    return openClient(this.#context, this.#args, { patienceMs: 0 })
  }

  /** Asks for the status, unless one of this age will do. Resolves to whether the mesh has a root, and rejects with the node's error. */
  async askStatus(ageMsMax = 0): Promise<boolean> {
    const { clock } = this.#context
    if (clock.nowMs() - this.#statusAtMs < ageMsMax) return true
    const ask = async (): Promise<boolean> => {
      using limit = deadline(clock, STAMP_MS, noRoot, this.#lifetime.signal)
      using client = await this.connect()
      const status = await client.call('GET /api/status', Status, { signal: limit.signal })
      if (!hasCoordinator(status)) return false
      this.status = status
      this.#statusAtMs = clock.nowMs()
      this.remember('last CPUs', String(status.cpus.total))
      return true
    }
    return await (this.#asking ??= ask().finally(() => (this.#asking = undefined)))
  }

  /** The last known CPUs of the mesh. */
  get cpus(): number {
    const last = this.status?.cpus.total ?? this.recall('last CPUs')
    return Number(last ?? CPUS_ASSUMED * availableParallelism())
  }

  /** Like `cpus`. If the mesh had none so far, or a process has no memory of it, waits briefly for `asked`. */
  async cpusAfter(asked: Promise<unknown>): Promise<number> {
    if (this.#isResident && Number(this.recall('last CPUs')) > 0) return this.cpus
    const answer = Promise.allSettled([asked]).then(() => this.status?.cpus.total ?? 0)
    const late = { limitMs: START_MS, late: this.cpus }
    return await withTimeoutFallback(this.#context.clock, answer, late)
  }

  /** Returns a stamp that is recent enough for a local hit, or the last known one if the mesh is offline. Never rejects. */
  async stamp(): Promise<string | undefined> {
    const { clock } = this.#context
    this.#usedAtMs = clock.nowMs()
    const isRecent = (wallMs = 0): boolean => Math.abs(clock.wallMs() - wallMs) < STAMP_MS
    if (isRecent(this.#stamp?.askedAtWallMs)) return this.#stamp?.value
    const asked = this.askStamp()
    return isRecent(Number(this.recall('timed out at'))) ? lastKnownStamp(this.#cache) : await asked
  }

  /** Like `stamp`, but asks the mesh now. */
  askStamp(): Promise<string | undefined> {
    const { clock } = this.#context
    const askedAtWallMs = clock.wallMs()
    const ask = async (): Promise<string | undefined> => {
      using limit = deadline(clock, STAMP_WAIT_MS, noRoot, this.#lifetime.signal)
      const answer = await raceWithAbort(this.#fetchStamp(limit.signal), limit.signal).catch(() => {
        if (limit.signal.aborted && !this.#lifetime.signal.aborted)
          this.remember('timed out at', String(clock.wallMs()))
      })
      if (answer) this.remember('last known', answer)
      this.#stamp = { value: answer ?? lastKnownStamp(this.#cache), askedAtWallMs }
      this.#askingStamp = undefined
      this.#renewal?.cancel()
      if (this.#isResident && clock.nowMs() - this.#usedAtMs < RENEWAL.idleMs)
        this.#renewal = clock.setTimer(RENEWAL.everyMs, () => void this.askStamp())
      return this.#stamp.value
    }
    return (this.#askingStamp ??= ask())
  }

  async #fetchStamp(signal: AbortSignal): Promise<string | null> {
    using client = await this.connect()
    return (await client.call('GET /api/cache-stamp', CacheValidityStamp, { signal })).invalidations
  }

  /** Reads a value that outlasts the process. */
  recall(name: string): string | undefined {
    return this.#cache.get('stamp', sha256(name))?.toString()
  }

  remember(name: string, value: string): void {
    if (this.recall(name) !== value) this.#cache.set('stamp', sha256(name), Buffer.from(value))
  }

  close(): void {
    this.#usedAtMs = -Infinity
    this.#renewal?.cancel()
    this.#lifetime.abort()
  }
}
