/** Finds the source of a blob whose size is unknown. A healthy source is asked for the blob itself, in one request. */
import { deadline, type Clock } from '../../base/clock.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { cidOf, type Digest } from '../../wire/core/digest.ts'
import { SIZE_QUERY_TIMEOUT_MS, SourceError, type BlobSource } from '../blob-source.ts'
import { hedgedFetch, onlyItem } from '../fetch/hedge.ts'
import { HEDGE_MS_MAX, type SourceHealth } from '../fetch/source-health.ts'
import { BlobUnavailableError, type SourceQueue } from '../fetch/source-queue.ts'

/** A blob up to this size arrives with its headers, so no second source could finish it sooner. */
const AT_ONCE_BYTES_MAX = 64 * 1024

interface Deps {
  readonly clock: Clock
  readonly health: SourceHealth
}

interface Question {
  readonly digest: Digest
  readonly wantsBytes: boolean
  readonly signal: AbortSignal
}

interface Answer {
  readonly sizeBytes: number
  /** The whole blob, unverified. */
  readonly bytes?: Uint8Array
  readonly body?: AsyncIterable<Uint8Array>
}

export interface Upstream extends Omit<Answer, 'body'> {
  /** If a response is open, the first `fetch` continues it. */
  readonly from: BlobSource
  /** Ends the response, if one is open. */
  readonly close?: () => void
}

/**
 * Returns undefined if no source has the blob. Throws MESH0501 if that is unknown because all origins have failed, and
 * otherwise only the reason of the signal.
 */
export async function findUpstream(
  deps: Deps,
  sourceQueue: SourceQueue,
  question: Question,
): Promise<Upstream | undefined> {
  const origins = { askedCount: 0, answeredCount: 0 }
  const winning = await hedgedFetch(
    deps,
    sourceQueue,
    async (source, signal) => {
      if (source.kind === 'mirror') origins.askedCount++
      const answer = await ask(deps, source, { ...question, signal })
      if (source.kind === 'mirror') origins.answeredCount++
      return answer && onlyItem(answer)
    },
    { signal: question.signal, isBlob: false },
  )
  if (winning === undefined) {
    if (origins.askedCount === 0 || origins.answeredCount > 0) return undefined
    throw new BlobUnavailableError(question.digest, cidOf(question.digest), sourceQueue.results)
  }
  const { source } = winning
  deps.health.noteGood(source)
  for await (const { body, ...answer } of winning.items) {
    if (answer.bytes !== undefined) {
      deps.health.noteAsked(source)
      deps.health.noteBytes(source, answer.sizeBytes, undefined)
    }
    if (body === undefined) return { ...answer, from: source }
    const close = (): void => winning.close()
    return { ...answer, from: continuing(source, body, close), close }
  }
  return undefined
}

async function ask(
  { clock, health }: Deps,
  source: BlobSource,
  { digest, wantsBytes, signal }: Question,
): Promise<Answer | undefined> {
  let isDoubtful = health.isDoubtful(source)
  const isHealthy = !isDoubtful && !health.isBanned(source, clock.nowMs())
  if (wantsBytes && isHealthy && source.fetchWhole !== undefined)
    try {
      return await withSmallBody(await source.fetchWhole(digest, { signal }))
    } catch {
      signal.throwIfAborted()
      // A source that cannot send the blob now may still have it, and a 404 would be remembered.
      isDoubtful = true
    }
  // Failing sources get a short timeout, or every miss would wait for the dead ones.
  const limitMs = isDoubtful ? HEDGE_MS_MAX : SIZE_QUERY_TIMEOUT_MS
  const stalled = (): SourceError => new SourceError('stalled', `did not answer for ${limitMs} ms`)
  using limit = deadline(clock, limitMs, stalled, signal)
  const asking = source.sizeOf?.(digest, { signal: limit.signal })
  const sizeBytes = await (asking && raceWithAbort(asking, limit.signal))
  return sizeBytes === undefined ? undefined : { sizeBytes }
}

async function withSmallBody(answer: Answer | undefined): Promise<Answer | undefined> {
  if (answer?.body === undefined || answer.sizeBytes > AT_ONCE_BYTES_MAX) return answer
  const { sizeBytes, body } = answer
  // If the body breaks off, the download asks again, and resumes or reports that.
  return collectBytes(body, sizeBytes).then(
    (bytes) => ({ sizeBytes, bytes }),
    () => ({ sizeBytes }),
  )
}

function continuing(
  source: BlobSource,
  body: AsyncIterable<Uint8Array>,
  close: () => void,
): BlobSource {
  let isFirst = true
  return {
    name: source.name,
    kind: source.kind,
    complain: async (digest) => source.complain?.(digest),
    async fetch(ref, range) {
      const isContinued = isFirst && range.offsetBytes === 0
      isFirst = false
      if (!isContinued) return source.fetch(ref, range)
      range.signal.addEventListener('abort', close, { once: true })
      return body
    },
  }
}
