/**
 * Reads live or finished build logs from whichever node has them.
 *
 * The reader's node gets the log's location from the coordinator, and then stays with that attempt. Bytes come from the
 * attempt's node over `/mesh/log/1`, through the coordinator if needed, or from any holder of the blob if that node is
 * offline. The spool file buffers for all readers and every hop applies backpressure, so a slow reader costs one window
 * per hop and misses nothing.
 */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { TokenBuckets } from '../../base/token-bucket.ts'
import type { Worker } from '../../worker/worker.ts'
import { memberOfUser } from '../../scheduler/state/admission-limits.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import { LOG_FRAME_BYTES_MAX, type FrameChannel } from '../../wire/codec/frame-channel.ts'
import { LogResumeTracker } from '../../wire/logs/log-resume-tracker.ts'
import { encodeLogRecord, lostLogText } from '../../wire/logs/log-record.ts'
import { LogRequest, LogLocation } from '../../wire/logs/log-messages.ts'
import { isUnfiltered, type LogView } from '../../wire/logs/log-view.ts'
import { LOG_PROTOCOL } from '../../wire/work/work-messages.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { Coordinator } from '../coordinator/calls/coordinator.ts'
import type { LogTickets } from '../trust/log-tickets.ts'
import type { Caller } from '../trust/caller-authenticator.ts'
import type { Host } from '../links/libp2p-host.ts'
import { LineSearchPool } from './line-search.ts'
import { LocalLogs } from './local-logs.ts'
import { queryCoordinator } from '../coordinator/calls/query-coordinator.ts'
import { callRoute } from '../../wire/routes/route-call.ts'
import { JobView } from '../../wire/api/api.ts'

/** Retry interval for a log that should exist. */
const RETRY_MS = 150
/** Time to keep retrying without data while the coordinator reports the attempt as running. */
const PATIENCE_MS = 90_000
/** Time to keep retrying after the attempt ends, while its outcome and log propagate. */
const PATIENCE_ENDED_MS = 2_000
/** A read that fails after this long probably reached the log, so the time limit for retries starts again. */
const FRESH_MS = 5_000
const FRAME_BYTES = 128 * 1024
/** Rate limit on log bytes sent to one node: a whole log as a burst, then enough for a few readers. */
const SENT_BYTES = { perSecond: 8 * 1024 * 1024, burst: 32 * 1024 * 1024 }
const REASON_CHARS_MAX = 1_024

/** Frame types. A response is a sequence of data frames followed by one end frame. */
const DATA = 0
const END_COMPLETE = 1
/** End frame of a missing log, with the reason as text. */
const END_ABSENT = 2

type Answer = { readonly bytes: Uint8Array } | { readonly end: 'complete' | 'absent'; why: string }

export interface BuildLogServiceDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: BlobStore
  readonly blobs: BlobTransfers
  readonly host: Host
  readonly worker: Worker | undefined
  readonly selfId: string
  readonly coordinator: Coordinator
  readonly tickets: LogTickets
}

export interface LogOptions {
  /** Number or id of the attempt; "0" for the last one. */
  readonly attempt: string
  readonly offsetBytes: number
  /** Whether to wait for the attempt to start, and keep reading until it ends. */
  readonly follow: boolean
  readonly view?: LogView
  readonly by: Caller
  readonly signal: AbortSignal
}

interface Reading extends LogOptions {
  readonly view: LogView
  readonly reader: string
}

export class BuildLogService {
  readonly #deps: BuildLogServiceDeps
  readonly #local: LocalLogs
  readonly #sent = new TokenBuckets(SENT_BYTES)

  constructor(deps: BuildLogServiceDeps) {
    this.#deps = deps
    const { clock, store, worker } = deps
    this.#local = new LocalLogs({
      store,
      worker,
      searches: new LineSearchPool({ clock }),
      nowMs: () => clock.nowMs(),
    })
  }

  /** Yields the log's bytes from the offset, or the records that match the view. */
  async *read(job: string, options: LogOptions): AsyncIterable<Uint8Array> {
    const { clock } = this.#deps
    const { signal } = options
    const reader = memberOfUser(options.by.principal?.user ?? '')
    let reading: Reading = { ...options, view: options.view ?? {}, reader }
    const progress = new LogResumeTracker(reading)
    let missedSinceMs: number | undefined
    while (!signal.aborted) {
      const target = await this.#awaitTarget(job, reading)
      if (target === undefined) return
      // Stay with this attempt even if the job is retried.
      if (target.attempt !== '') reading = { ...reading, attempt: target.attempt }
      let why = 'it is not known which node ran it'
      const askedAtMs = clock.nowMs()
      try {
        for await (const answer of this.#answers(target, { ...reading, ...progress.next() })) {
          if ('bytes' in answer) {
            missedSinceMs = undefined
            const fresh = progress.take(answer.bytes)
            if (fresh !== undefined) yield fresh
          } else if (answer.end === 'complete') return
          else why = answer.why
        }
      } catch (error) {
        if (signal.aborted) return
        if (error instanceof MeshError && error.code === 'MESH0211') throw error
        why = messageOf(error)
      }
      const patienceMs = patienceFor(target, options)
      const nowMs = clock.nowMs()
      // Restart the retry timeout after a long read: the build may just have been silent until the connection broke.
      if (nowMs - askedAtMs > FRESH_MS) missedSinceMs = nowMs
      missedSinceMs ??= nowMs
      if (nowMs - missedSinceMs > patienceMs) {
        yield noteRecord(goneText(target, why, progress.offsetBytes))
        if (target.tail !== undefined && progress.offsetBytes === 0)
          yield noteRecord(`its last lines:\n${target.tail.trimEnd()}`)
        return
      }
      await sleep(clock, RETRY_MS, signal).catch(() => undefined)
    }
  }

  /** Locates the log, waiting for an attempt with `follow`. Returns undefined if the reader disconnects. */
  async #awaitTarget(job: string, reading: Reading): Promise<LogLocation | undefined> {
    for (;;) {
      try {
        return await this.#locate(job, reading)
      } catch (error) {
        if (!reading.follow || !hasCode(error, 'MESH0601', 'MESH0120')) throw error
        // MESH0601 is about the job or about its attempt.
        if (hasCode(error, 'MESH0601') && !(await this.#exists(job, reading))) throw error
        await sleep(this.#deps.clock, 2 * RETRY_MS, reading.signal).catch(() => undefined)
        if (reading.signal.aborted) return undefined
      }
    }
  }

  #exists(job: string, { by }: Reading): Promise<boolean> {
    const ask = queryCoordinator(this.#deps.coordinator, by)
    return callRoute(ask, 'GET /api/jobs/{id}', JobView, { id: job }).then(
      () => true,
      (error: unknown) => hasCode(error, 'MESH0120'),
    )
  }

  /** Gets the log's location from the coordinator. Throws MESH0601 while the job has no attempt. */
  async #locate(job: string, { attempt, by }: Reading): Promise<LogLocation> {
    const ask = queryCoordinator(this.#deps.coordinator, by)
    return callRoute(ask, 'GET /api/jobs/{id}/log-target', LogLocation, {
      id: job,
      query: { attempt },
    })
  }

  /** Reads the log from the local store, else from the attempt's node, else from any holder of the blob. */
  async *#answers(target: LogLocation, reading: Reading): AsyncIterable<Answer> {
    const { blob, peerId } = target
    const stored = blob === undefined ? undefined : await this.#local.stored(blob, reading)
    if (stored !== undefined) {
      yield* toEnd(stored, reading.signal)
      return
    }
    let why = 'it is not known which node ran it'
    if (peerId !== '') {
      try {
        let isThere = false
        for await (const answer of this.#fromNode(target, reading)) {
          if ('end' in answer && answer.end === 'absent') why = answer.why
          else {
            isThere = true
            yield answer
          }
        }
        if (isThere) return
      } catch (error) {
        if (reading.signal.aborted || blob === undefined) throw error
        why = messageOf(error)
      }
    }
    if (blob === undefined) {
      yield { end: 'absent', why }
      return
    }
    try {
      await this.#deps.blobs.obtainBlob(blob.digest, blob, reading.signal)
    } catch (error) {
      reading.signal.throwIfAborted()
      // Collapse the error to one line, since it is appended to the log.
      const problem = messageOf(error).replaceAll(/\s*\n\s*/g, ', ')
      yield { end: 'absent', why: `${why}; ${problem}` }
      return
    }
    const fetched = await this.#local.stored(blob, reading)
    if (fetched === undefined) yield { end: 'absent', why }
    else yield* toEnd(fetched, reading.signal)
  }

  async *#fromNode(
    { peerId, attempt, ticket }: Pick<LogLocation, 'peerId' | 'attempt' | 'ticket'>,
    { offsetBytes, follow, view, reader, signal }: Omit<Reading, 'by' | 'attempt'>,
  ): AsyncIterable<Answer> {
    if (peerId === this.#deps.selfId) {
      const found = await this.#local.read(attempt, { offsetBytes, follow, view, reader, signal })
      if ('absent' in found) yield { end: 'absent', why: found.absent }
      else yield* toEnd(found, signal)
      return
    }
    const channel = await this.#open(peerId, signal)
    const onAbort = (): void => channel.close()
    signal.addEventListener('abort', onAbort, { once: true })
    try {
      const request: LogRequest = {
        v: 1,
        attempt,
        peerId,
        offsetBytes,
        follow,
        ticket,
        ...(isUnfiltered(view) ? {} : { view }),
      }
      await channel.send(encodeObject(LogRequest, request))
      for (
        let frame = await channel.receive();
        frame !== undefined;
        frame = await channel.receive()
      ) {
        if (frame[0] === DATA) yield { bytes: frame.subarray(1) }
        else {
          const why = Buffer.from(frame.subarray(1)).toString('utf8') || 'its node does not have it'
          yield { end: frame[0] === END_COMPLETE ? 'complete' : 'absent', why }
          return
        }
      }
    } finally {
      signal.removeEventListener('abort', onAbort)
      channel.close()
    }
  }

  /** Opens a channel to the node, or to the next hop towards it. */
  async #open(peerId: string, signal: AbortSignal): Promise<FrameChannel> {
    const { host, coordinator } = this.#deps
    const hop = host.isConnected(peerId) ? peerId : coordinator.hopTo(peerId)
    if (hop === undefined) throw new MeshError('MESH0505', 'the node that ran it is not connected')
    return host.open({ peerId: hop, addresses: [] }, LOG_PROTOCOL, {
      frameBytesMax: LOG_FRAME_BYTES_MAX,
      signal,
    })
  }

  /** Returns whether the peer is this node, or reachable without routing back through `from`. */
  #hasWay(peerId: string, from: string): boolean {
    const { selfId, host, coordinator } = this.#deps
    if (peerId === selfId || host.isConnected(peerId)) return true
    const hop = coordinator.hopTo(peerId)
    return hop !== undefined && hop !== from
  }

  /** Checks the route and, at the destination, the ticket. Returns the reader's name, or '' when only forwarding. */
  #admit({ peerId, ticket, attempt }: LogRequest, from: string): string {
    if (!this.#hasWay(peerId, from))
      throw new MeshError('MESH0505', 'the node that ran it is not connected')
    return peerId === this.#deps.selfId ? this.#deps.tickets.check(ticket, attempt, from) : ''
  }

  /** Serves a log request locally, or forwards it. */
  async serve(channel: FrameChannel, signal: AbortSignal): Promise<void> {
    const local = new AbortController()
    void channel.closed.then(() => local.abort(new Error('the reader left')))
    const both = AbortSignal.any([signal, local.signal])
    try {
      const first = await channel.receive()
      if (first === undefined) return
      const request: LogRequest = decodeObject(LogRequest, first, 'log request')
      const { attempt, peerId, ticket, view = {} } = request
      let reader: string
      try {
        reader = this.#admit(request, channel.remotePeer)
      } catch (error) {
        await channel.send(endFrame('absent', messageOf(error)))
        return
      }
      const answers = this.#fromNode(
        { attempt, peerId, ticket },
        { ...request, view, reader, signal: both },
      )
      for await (const answer of answers)
        for (const frame of framesOf(answer)) {
          await this.#pace(channel.remotePeer, frame.byteLength, both)
          await channel.send(frame)
        }
    } catch (error) {
      if (!both.aborted)
        this.#deps.log.debug({ err: error, peer: channel.remotePeer }, 'log channel failed')
    } finally {
      channel.close()
    }
  }

  async #pace(peerId: string, sizeBytes: number, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps
    const waitMs = this.#sent.waitMs(peerId, clock.nowMs())
    if (waitMs > 0) await sleep(clock, waitMs, signal)
    this.#sent.spend(peerId, sizeBytes, clock.nowMs())
  }
}

async function* toEnd(
  pieces: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): AsyncIterable<Answer> {
  for await (const bytes of pieces) yield { bytes }
  if (!signal.aborted) yield { end: 'complete', why: '' }
}

function* framesOf(answer: Answer): Generator<Uint8Array> {
  if ('end' in answer) yield endFrame(answer.end, answer.why)
  else
    for (let at = 0; at < answer.bytes.byteLength; at += FRAME_BYTES)
      yield Buffer.concat([Uint8Array.of(DATA), answer.bytes.subarray(at, at + FRAME_BYTES)])
}

function endFrame(end: 'complete' | 'absent', why: string): Uint8Array {
  const code = end === 'complete' ? END_COMPLETE : END_ABSENT
  return Buffer.concat([Uint8Array.of(code), Buffer.from(why.slice(0, REASON_CHARS_MAX))])
}

function noteRecord(text: string): Uint8Array {
  return encodeLogRecord({ stream: 'mesh', atMs: 0, bytes: Buffer.from(`${text}\n`) })
}

function patienceFor({ isLive, attempt }: LogLocation, { follow }: LogOptions): number {
  // A cache hit has no attempt whose log could still arrive, so waiting would not help.
  if (attempt === '') return 0
  return isLive && follow ? PATIENCE_MS : PATIENCE_ENDED_MS
}

/** Returns the note shown in place of the missing rest of a log. */
function goneText({ ended, isLive }: LogLocation, why: string, offsetBytes: number): string {
  const end = isLive
    ? 'the attempt had not ended when its node was last heard of'
    : (ended ?? 'the attempt has ended')
  return `${lostLogText(offsetBytes)}: ${why}; ${end}`
}
