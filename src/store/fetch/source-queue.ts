/** Orders the sources of one fetch and records each one's result, for the error message if all fail. */
import { MeshError } from '../../base/errors.ts'
import { cidOf, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { SourceError, type BlobSource } from '../blob-source.ts'
import type { SourceHealth } from './source-health.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Maximum number of times a source that failed midway is retried once no other is left. */
const RESUMES_MAX = 3
/** Maximum number of sources listed in an error message. */
const NAMED_MAX = 20

export const SOURCE_LACKS_BLOB = 'does not have it'
const SOURCE_WAS_SLOWER = 'was slower than another'

type Stage = () => Promise<readonly BlobSource[]>

export class SourceQueue {
  readonly #health: SourceHealth
  readonly #stages: Stage[]
  readonly #lastly: Stage | undefined
  #isLastlyDue = true
  readonly #results: Map<string, string>
  readonly #ready: BlobSource[] = []
  /** Sources in backoff after a failure; tried after all healthy sources. */
  #later: BlobSource[] = []
  /** Sources that stopped midway; retried after the sources in backoff. */
  readonly #again: BlobSource[] = []
  /** Banned sources, tried as a last resort since they may have been repaired. */
  readonly #banned: BlobSource[] = []
  /** Sources that wait for the result of a cheaper route to their holder. */
  readonly #detours = new Set<BlobSource>()
  readonly #resumes = new Map<string, number>()
  /** Names of the sources that `next` has returned, including those with no result yet. */
  readonly #named = new Set<string>()
  readonly #turn = new SerialQueue()

  /**
   * Each of `stages` finds more sources once the earlier ones are exhausted. `lastly` finds a node to proxy through,
   * which is slow; it finds none while a reachable source may have the blob, so it is called again after each miss.
   */
  constructor(
    deps: { readonly health: SourceHealth },
    stages: readonly Stage[],
    results: ReadonlyMap<string, string> = new Map(),
    lastly?: Stage,
  ) {
    this.#health = deps.health
    this.#stages = [...stages]
    this.#lastly = lastly
    this.#results = new Map(results)
  }

  /** Results of the sources that will not be retried. */
  get results(): ReadonlyMap<string, string> {
    const results = new Map(this.#results)
    for (const { name } of this.#again) results.delete(name)
    return results
  }

  /**
   * Returns the next source to try; a source is repeated only to resume. Calls are serialized. Consumes no source once
   * `isWanted` is false.
   */
  next(nowMs: () => number, isWanted: () => boolean = () => true): Promise<BlobSource | undefined> {
    return this.#turn.run(async () => {
      const trusted = await this.#take(nowMs, isWanted)
      if (trusted !== undefined || !isWanted()) return trusted
      return takeFirst(this.#banned, (source) => this.#isNew(source))
    })
  }

  /** Like `next`, but skips banned sources. */
  nextTrusted(
    nowMs: () => number,
    isWanted: () => boolean = () => true,
  ): Promise<BlobSource | undefined> {
    return this.#turn.run(() => this.#take(nowMs, isWanted))
  }

  /** Returns another healthy source of the current stage, for a download that uses several at once. */
  nextOfStage(nowMs: number): BlobSource | undefined {
    return takeFirst(this.#ready, (source) => this.#isOpen(source, nowMs))
  }

  /** Makes a source the next one, even if it was returned before. */
  putFirst(source: BlobSource): void {
    this.#named.delete(source.name)
    this.#ready.unshift(source)
  }

  /** Whether all stages have run, and only banned sources are left. */
  get isExhausted(): boolean {
    return this.#stages.length + this.#next.length + this.#again.length === 0
  }

  async #take(nowMs: () => number, isWanted: () => boolean): Promise<BlobSource | undefined> {
    const isOpen = (source: BlobSource): boolean => this.#isOpen(source, nowMs())
    while (isWanted()) {
      for (const detour of this.#detours)
        if (!this.#mustWait(detour, nowMs()) && this.#detours.delete(detour))
          this.#ready.push(detour)
      const source = takeFirst(this.#ready, isOpen)
      if (source !== undefined) return source
      const stage = this.#stages.shift() ?? this.#takeLastly()
      if (stage === undefined)
        return (
          takeFirst(this.#later, isOpen) ??
          takeFirst(this.#again, (again) => !this.#health.isBanned(again, nowMs()))
        )
      const { first, last } = this.#health.inOrder(await stage(), nowMs())
      this.#ready.push(...first)
      this.#later.push(...last)
    }
    return undefined
  }

  #takeLastly(): Stage | undefined {
    const lastly = this.#isLastlyDue ? this.#lastly : undefined
    this.#isLastlyDue = false
    return lastly
  }

  #isOpen(source: BlobSource, nowMs: number): boolean {
    if (this.#health.isBanned(source, nowMs)) this.#banned.push(source)
    else if (this.#mustWait(source, nowMs)) this.#detours.add(source)
    else return this.#isNew(source)
    return false
  }

  /** A holder that is slow on a working route is no faster on a dearer one, and would send everything twice. */
  #mustWait({ direct }: BlobSource, nowMs: number): boolean {
    if (direct === undefined) return false
    const { source } = direct
    const health = this.#health
    return (
      (direct.isListening() || health.hasGiven(source)) &&
      !health.hasJustFailed(source) &&
      !health.isBanned(source, nowMs) &&
      (this.#results.get(source.name) ?? SOURCE_WAS_SLOWER) === SOURCE_WAS_SLOWER &&
      (this.#named.has(source.name) || this.#next.some(({ name }) => name === source.name))
    )
  }

  #isNew(source: BlobSource): boolean {
    if (this.#results.has(source.name) || this.#named.has(source.name)) return false
    this.#named.add(source.name)
    return true
  }

  /** Records a source's result. With `madeProgress`, the source may be retried for the rest of the blob. */
  note(source: BlobSource, result: string, madeProgress = false): void {
    this.#results.set(source.name, result)
    if (result === SOURCE_LACKS_BLOB) this.#isLastlyDue = true
    const resumes = this.#resumes.get(source.name) ?? 0
    if (!madeProgress || resumes >= RESUMES_MAX) return
    this.#resumes.set(source.name, resumes + 1)
    this.#again.push(source)
  }

  /** Records that a hedged request beat the source. It is retried last; RESUMES_MAX does not apply. */
  outrun(source: BlobSource): void {
    this.#results.set(source.name, SOURCE_WAS_SLOWER)
    this.#again.push(source)
  }

  /** The best known rate among the remaining sources. */
  get bestBytesPerS(): number {
    const rates = this.#next.map((source) => this.#health.bytesPerS(source) ?? 0)
    return Math.max(0, ...rates)
  }

  /** Whether any remaining source has an unknown rate. */
  get hasUnknown(): boolean {
    const isUnknown = (source: BlobSource): boolean => this.#health.bytesPerS(source) === undefined
    return this.#stages.length > 0 || this.#next.some(isUnknown)
  }

  get #next(): readonly BlobSource[] {
    return [...this.#ready, ...this.#later]
  }

  notAvailable({ digest, size }: BlobRef): MeshError {
    return new BlobUnavailableError(digest, `${cidOf(digest)} (${size} bytes)`, this.#results)
  }
}

/** MESH0501 for a blob that no source delivered. The message lists each source's result. */
export class BlobUnavailableError extends MeshError {
  readonly digest: Digest
  /** The result of each source that was tried, by name. */
  readonly results: ReadonlyMap<string, string>

  constructor(digest: Digest, what: string, results: ReadonlyMap<string, string>) {
    const lines = [...results].slice(0, NAMED_MAX).map(([name, result]) => `  ${name}: ${result}`)
    if (results.size > NAMED_MAX) lines.push(`  and ${results.size - NAMED_MAX} more`)
    if (lines.length === 0) lines.push('  no source is known')
    super('MESH0501', [`no source gave ${what}`, ...lines].join('\n'), { where: cidOf(digest) })
    this.digest = digest
    this.results = results
  }
}

/** Removes and returns the first matching item, discarding the items before it. */
function takeFirst<T>(list: T[], isRight: (item: T) => boolean): T | undefined {
  for (let item = list.shift(); item !== undefined; item = list.shift())
    if (isRight(item)) return item
  return undefined
}

export function asSourceError(error: unknown): SourceError {
  if (error instanceof SourceError) return error
  return new SourceError('failed', error instanceof Error ? error.message : String(error), {
    cause: error,
  })
}
