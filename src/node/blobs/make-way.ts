/**
 * Moves blobs that requests still need from a full worker to store nodes, and removes them here, so that the worker can
 * go on; nodes that need the blobs get them from there. The least recently used blobs are moved first, in small steps,
 * until there is room.
 *
 * A node with the store role keeps its blobs, since other nodes move theirs to it.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { KeptEntry } from '../../store/retention/kept.ts'
import type { PeerRecord } from '../../wire/peer-record.ts'
import type { Entry } from '../../wire/tree.ts'

/** How many entries are moved before the free space is checked again. */
const ENTRIES_AT_ONCE = 32
const OFFERS_AT_ONCE = 4
/** Delay of the next try when no store node can be reached or accepts anything, and when no entry here can be moved. */
const AGAIN_MS = 5_000
/**
 * After this time without progress a person has to help. Usually builds that use the entries end, owners report what
 * they need, or store nodes come back sooner.
 */
const STUCK_MS = 120_000

export interface MakeWayDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: Pick<FsBlobStore, 'space' | 'onSpace' | 'keptForOthers' | 'leaveToOthers'>
  /** Store nodes that can be reached, without this node. */
  readonly stores: (signal: AbortSignal) => Promise<readonly PeerRecord[]>
  /** Resolves when the store node has the entry with all its contents. */
  readonly push: (entry: Entry, to: PeerRecord, signal: AbortSignal) => Promise<unknown>
  /**
   * Reports why no entry can be moved, and whether that has lasted so long that only a person can help; an empty text
   * when entries are moved again.
   */
  readonly onProblem: (problem: string, isStuck: boolean) => void
}

export class MakeWay implements AsyncDisposable {
  readonly #deps: MakeWayDeps
  readonly #lifetime = new AbortController()
  readonly #listening: Disposable
  #working: Promise<void> | undefined

  constructor(deps: MakeWayDeps) {
    this.#deps = deps
    this.#listening = deps.store.onSpace(() => this.#begin())
    this.#begin()
  }

  #begin(): void {
    if (this.#deps.store.space().state !== 'full') return
    this.#working ??= this.#work(this.#lifetime.signal)
      .catch((error: unknown) => {
        if (!this.#lifetime.signal.aborted)
          this.#deps.log.error({ err: error }, 'nothing is brought to store nodes any more')
      })
      .finally(() => {
        this.#working = undefined
      })
  }

  async #work(signal: AbortSignal): Promise<void> {
    const { clock, log, store, onProblem } = this.#deps
    let wellAtMs = clock.nowMs()
    while (store.space().state === 'full') {
      signal.throwIfAborted()
      let problem: string
      try {
        problem = await this.#bringSome(signal)
      } catch (error) {
        signal.throwIfAborted()
        log.warn({ err: error }, 'nothing could be brought to a store node')
        problem = messageOf(error)
      }
      if (problem === '') wellAtMs = clock.nowMs()
      onProblem(problem, clock.nowMs() - wellAtMs >= STUCK_MS)
      if (problem !== '') await sleep(clock, AGAIN_MS, signal)
    }
    onProblem('', false)
  }

  /** The reason why no entry was moved; an empty text if some were. */
  async #bringSome(signal: AbortSignal): Promise<string> {
    const { log, store } = this.#deps
    const entries = await store.keptForOthers(ENTRIES_AT_ONCE)
    if (entries.length === 0) return 'what it holds is in use or pinned'
    const stores = await this.#deps.stores(signal)
    if (stores.length === 0) return 'no store node is there to take what requests need'
    const problems = new Set<string>()
    const brought: KeptEntry[] = []
    await mapLimited(entries, OFFERS_AT_ONCE, async (entry) => {
      const problem = await this.#bring(entry, stores, signal)
      if (problem === undefined) brought.push(entry)
      else problems.add(problem)
    })
    if (brought.length === 0) return `no store node takes what requests need: ${[...problems][0]}`
    const dropped = await store.leaveToOthers(brought)
    log.info({ ...dropped }, 'blobs were left to store nodes, since this node is full')
    return ''
  }

  /** The reason why no store node accepted the entry; undefined if one has it now. */
  async #bring(
    { kind, digest, size }: KeptEntry,
    stores: readonly PeerRecord[],
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const blob = { digest, size }
    const entry: Entry = kind === 'dir' ? { kind, ...blob } : { kind, ...blob, executable: false }
    let problem = ''
    for (const to of stores) {
      try {
        await this.#deps.push(entry, to, signal)
        return undefined
      } catch (error) {
        signal.throwIfAborted()
        problem = `${to.name}: ${messageOf(error)}`
      }
    }
    return problem
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#listening[Symbol.dispose]()
    this.#lifetime.abort(new MeshError('MESH0108', 'the node is stopping'))
    await this.#working
  }
}
