/** Asks the root which content each store path has. While the root does not answer, the local index stands in. */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock } from '../../base/clock.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { isDerivation } from '../../nix/encoding/store-path.ts'
import type { UpstreamKeys } from '../../nix/caches/upstream-keys.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import {
  DECISION_CACHE_MS,
  OBJECTS_PER_QUERY_MAX,
  type NixHashQuery,
} from '../../wire/jobs/nix-object-messages.ts'
import { byHashPart, type IndexedObject, type ObjectIndex } from './object-index.ts'
import { uploadRecordKeyOf } from './upload-records.ts'

const ANSWERS_MAX = 50_000
/** How long a lookup that the local index can answer waits for the root. After that, such lookups pause for `PAUSE_MS`. */
const ROOT_MS = 2_000
const PAUSE_MS = 5_000

/** What the mesh has for the hash of a store path. */
export interface PathEntries {
  /** The root's decision. */
  readonly decided: IndexedObject | undefined
  /** The record of an upload or of a download from an upstream cache. */
  readonly record: IndexedObject | undefined
}

export interface PathLookupsDeps {
  readonly clock: Clock
  readonly index: ObjectIndex
  readonly upstreams: { readonly keys: UpstreamKeys }
  /** Whether `index` has the root's decisions, so that no answer may be written to it. */
  readonly isRoot: boolean
  /** Returns the time from which the word of a revoked member is void. */
  readonly revokedSince: (peerId: string) => number | undefined
  /** Queries the coordinator's index for these store path hashes. */
  readonly ask: (query: NixHashQuery) => Promise<{
    readonly objects: readonly IndexedObject[]
    readonly restored?: readonly string[] | undefined
  }>
}

interface Answer {
  readonly found: ReadonlyMap<string, IndexedObject>
  readonly restored: readonly string[]
}

interface Question {
  readonly hashes: Set<string>
  readonly answer: Promise<Answer>
}

export class PathLookups {
  readonly #deps: PathLookupsDeps
  readonly #answers = new BoundedMap<string, PathEntries & { readonly askedAtMs: number }>(
    ANSWERS_MAX,
  )
  /** The queries that are not sent yet, by their `areLost`. */
  readonly #questions = new Map<boolean, Question>()
  #pausedUntilMs = Number.NEGATIVE_INFINITY
  /** Set from a lookup that was late until the next answer. */
  #isRootSilent = false

  constructor(deps: PathLookupsDeps) {
    this.#deps = deps
  }

  /** Returns the root's answer if it is at most `DECISION_CACHE_MS` old. */
  recent(hash: string): PathEntries | undefined {
    const answer = this.#answers.get(hash)
    return answer && this.#deps.clock.nowMs() - answer.askedAtMs < DECISION_CACHE_MS
      ? answer
      : undefined
  }

  /** Makes the next lookup ask the root. */
  forget(hash: string): void {
    this.#answers.delete(hash)
  }

  /** A miss is never cached. Throws if the root cannot be asked, unless the path is in the local index or `isKnown`. */
  async find(hash: string, { isKnown }: { readonly isKnown: boolean }): Promise<PathEntries> {
    const { clock } = this.#deps
    const recent = this.recent(hash)
    if (recent !== undefined && !recent.decided?.isDropped && (isKnown || isFound(recent)))
      return recent
    const standIn = async (): Promise<PathEntries | undefined> => {
      const local = await this.#local(hash)
      return isKnown || local.decided || local.record ? local : undefined
    }
    const whilePaused = clock.nowMs() < this.#pausedUntilMs ? await standIn() : undefined
    if (whilePaused !== undefined) return whilePaused
    const asking = this.#ask(hash)
    const told = await withTimeoutFallback(
      clock,
      asking.catch(() => undefined),
      { limitMs: ROOT_MS, late: undefined },
    )
    if (told !== undefined) return told
    this.#pausedUntilMs = clock.nowMs() + PAUSE_MS
    this.#isRootSilent = true
    return (await standIn()) ?? asking
  }

  /**
   * Asks again after the closure of a path could not be fetched. Returns an entry that is worth another try: the path may
   * have been rebuilt or uploaded, or the root may have found its files in another closure.
   */
  async afterLoss(hash: string, lost: BlobRef): Promise<IndexedObject | undefined> {
    const told = this.#isRootSilent ? undefined : await this.#ask(hash, true).catch(() => undefined)
    const { decided, record } = told ?? (await this.#local(hash))
    const entry = decided ?? record
    const isNew = told?.isRestored === true || entry?.closure.digest !== lost.digest
    return isNew && entry?.isDropped !== true ? entry : undefined
  }

  /** An entry of 0.5 or earlier has no `content`, and may lead to a wrong result. */
  async #local(hash: string): Promise<PathEntries> {
    const keys = keysOf(hash)
    const { decided, record } = entriesIn(await this.#deps.index.findByHash(keys), keys)
    return {
      decided: decided?.content === undefined ? this.#dropOf(record) : decided,
      record: this.#ifTrusted(record),
    }
  }

  /** The root does not know what this node has accepted while it was cut off, and cannot drop that. */
  #dropOf(own: IndexedObject | undefined): IndexedObject | undefined {
    if (own?.origin?.kind !== 'supplied') return undefined
    const { supplier, atWall } = own.origin
    const since = this.#deps.revokedSince(supplier.holder ?? '') ?? Infinity
    return atWall >= since ? { ...own, isDropped: true } : undefined
  }

  /** The record of a download counts only while this node has one of the keys that signed it. */
  #ifTrusted(record: IndexedObject | undefined): IndexedObject | undefined {
    const { origin } = record ?? {}
    return origin?.kind !== 'signed' || this.#deps.upstreams.keys.hasAnyOf(origin.keys)
      ? record
      : undefined
  }

  async #ask(
    hash: string,
    isLost = false,
  ): Promise<PathEntries & { readonly isRestored: boolean }> {
    const { clock, index, isRoot } = this.#deps
    const askedAtMs = clock.nowMs()
    const keys = keysOf(hash)
    const { found, restored } = await this.#batched(keys, isLost)
    const { decided, record } = entriesIn(found, keys)
    // The root does not know of this node's downloads from upstream caches.
    const [own] = record === undefined ? await index.find([keys[1]]) : []
    const answer = {
      decided: decided ?? this.#dropOf(own),
      record: record ?? this.#ifTrusted(own),
      askedAtMs,
    }
    const before = this.#answers.get(hash)?.decided
    this.#answers.setNewest(hash, answer)
    const isNew = decided?.content !== before?.content || decided?.isDropped !== before?.isDropped
    if (!isRoot && isNew && decided?.content !== undefined) void index.add([decided])
    return { ...answer, isRestored: restored.includes(hash) }
  }

  /** Lookups of one event loop turn share a query, since clients send a hundred at once. */
  #batched(keys: Keys, areLost: boolean): Promise<Answer> {
    let question = this.#questions.get(areLost)
    if (question === undefined || question.hashes.size + 2 > OBJECTS_PER_QUERY_MAX) {
      const hashes = new Set<string>()
      const answer = new Promise<void>((resolve) => void setImmediate(resolve)).then(async () => {
        if (this.#questions.get(areLost)?.hashes === hashes) this.#questions.delete(areLost)
        const query = { hashes: [...hashes], ...(areLost && { areLost }) }
        const { objects, restored = [] } = await this.#deps.ask(query)
        this.#isRootSilent = false
        return { found: byHashPart(objects), restored }
      })
      question = { hashes, answer }
      this.#questions.set(areLost, question)
    }
    for (const key of keys) question.hashes.add(key)
    return question.answer
  }
}

type Keys = readonly [ofDecision: string, ofRecord: string]

const keysOf = (hash: string): Keys => [hash, uploadRecordKeyOf(hash)]

const isFound = ({ decided, record }: PathEntries): boolean => (decided ?? record) !== undefined

/** The entry of a `.drv` path itself names its build log. */
function entriesIn(found: ReadonlyMap<string, IndexedObject>, [hash, ofRecord]: Keys): PathEntries {
  const entry = found.get(hash)
  return {
    decided: entry && !isDerivation(entry.path) ? entry : undefined,
    record: found.get(ofRecord),
  }
}
