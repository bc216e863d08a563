/** Records one stream of build events, and keeps the build's request up to date. No failure here fails the build. */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { ConditionVariable } from '../../io/async/condition-variable.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type {
  BuildDescription,
  BuildUpdate,
  BuildVerdict,
  StoredEvents,
} from '../../wire/jobs/build-details.ts'
import type { EventFile } from '../../wire/jobs/build-events.ts'
import { Message } from '../grpc/protobuf.ts'
import { BUILD_EVENT, PROGRESS } from './event-fields.ts'
import { EventRowParser } from './event-row-parser.ts'
import { EventWriter, type EventWriterDeps } from './event-writer.ts'
import { InvocationFacts } from './invocation-facts.ts'

/** Bounds of the interval between updates, which grows with the build's age because each update leaves blobs behind. */
const UPDATE_MS = { min: 2_000, max: 30_000 }
/** Time that Bazel has to resend a broken stream before its build counts as failed. A later stream corrects that. */
const RESEND_MS = 15_000
/** Maximum time for which Bazel waits for the coordinator to accept the verdict. */
const VERDICT_WAIT_MS = 3_000
const VERDICT_RETRY = { count: 120, delayMs: 5_000 }
/** Bytes of events after which the stream waits for the store. */
const PENDING_BYTES_MAX = 256 * 1024
const HELD_CHARS_MAX = 256 * 1024
const NO_VERDICT: BuildVerdict = {
  state: 'failed',
  text: 'Bazel was killed or lost its connection before the build ended',
}

export interface RecordingDeps extends Omit<EventWriterDeps, 'restrict'> {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  /** Aborts when the node stops. */
  readonly signal: AbortSignal
  /** Sends this node's statistics of the build's actions, which a closed request would ignore. Never rejects. */
  readonly flushReports: (title: string) => Promise<void>
  /** Copies the final tree to a store node in the background. */
  readonly replicate: (tree: BlobRef) => void
}

/** The authenticated sender of a stream. */
export interface EventSender {
  readonly user: string
  /** Updates the build's request, and returns its description at the coordinator. */
  update(update: BuildUpdate): Promise<BuildDescription | undefined>
  restrict(instance: string, files: readonly EventFile[]): Promise<void>
}

export class BuildRecording {
  readonly writer: EventWriter
  readonly #deps: RecordingDeps
  readonly #sender: EventSender
  readonly #build: Pick<BuildUpdate, 'id' | 'title'>
  readonly #facts = new InvocationFacts()
  readonly #rows = new EventRowParser((text) => this.#facts.redactor.text(text))
  readonly #changed: ConditionVariable
  /** Console output that cannot be redacted yet: an incomplete line, or everything until the options are known. */
  readonly #held = { stdout: '', stderr: '' }
  #state: 'receiving' | 'finished' | 'disconnected' = 'receiving'
  #pendingBytes = 0
  #published: StoredEvents | undefined
  #hasTriedVerdict = false

  constructor(deps: RecordingDeps, sender: EventSender, invocation: string) {
    this.#deps = deps
    this.#sender = sender
    this.#build = { id: randomId(deps.random, 'r'), title: `bazel ${invocation}` }
    this.#changed = new ConditionVariable(deps.clock)
    this.writer = new EventWriter(
      { ...deps, restrict: (files) => sender.restrict(this.#rows.instance, files) },
      this.#build.id,
    )
  }

  async add(bytes: Uint8Array): Promise<void> {
    try {
      this.#parse(new Message(bytes))
    } catch (error) {
      if (!hasCode(error, 'MESH0210')) throw error
      this.writer.note('An event was malformed, and was left out.')
    }
    this.#pendingBytes += bytes.byteLength
    if (this.#pendingBytes < PENDING_BYTES_MAX) return
    this.#pendingBytes = 0
    await this.writer.flush()
  }

  #parse(event: Message): void {
    const progress = event.get(BUILD_EVENT.progress)
    if (progress !== undefined) return this.#print(progress)
    const id = event.get(BUILD_EVENT.id)
    if (id === undefined) return
    const row = this.#rows.parse(event, id)
    if (row === undefined) this.#facts.add(event, id)
    else this.writer.add(row)
  }

  /** Passes console output on to the writer. Without `progress`, releases the held output. */
  #print(progress?: Message): void {
    for (const name of ['stderr', 'stdout'] as const) {
      const text = this.#held[name] + (progress?.get(PROGRESS[name]) ?? '')
      const complete = this.#facts.hasOptions ? text.lastIndexOf('\n') + 1 : 0
      const end =
        progress === undefined || text.length - complete > HELD_CHARS_MAX ? text.length : complete
      this.#held[name] = text.slice(end)
      if (end > 0) this.writer.print(this.#facts.redactor.text(text.slice(0, end)))
    }
  }

  /** Ends a complete stream. Resolves when its events may be acknowledged. */
  async finish(): Promise<void> {
    this.#end('finished')
    if (!(await this.#changed.until(() => this.#hasTriedVerdict, VERDICT_WAIT_MS)))
      await this.#snapshot()
    // A stopping node may not deliver the verdict, so Bazel has to resend the stream to another.
    this.#deps.signal.throwIfAborted()
  }

  disconnect(): void {
    if (this.#state === 'receiving') this.#end('disconnected')
  }

  #end(state: 'finished' | 'disconnected'): void {
    this.#print()
    this.#state = state
    this.#changed.ring()
  }

  /** Sends updates until the verdict is delivered or given up. Never rejects. */
  async run(): Promise<void> {
    const { clock, log, signal } = this.#deps
    const startMs = clock.nowMs()
    const hasEnded = (): boolean => this.#state !== 'receiving'
    try {
      while (!hasEnded()) {
        signal.throwIfAborted()
        await this.#publish().catch((err: unknown) =>
          log.debug({ err, ...this.#build }, 'a build was not updated'),
        )
        const delayMs = Math.min(
          UPDATE_MS.max,
          Math.max(UPDATE_MS.min, (clock.nowMs() - startMs) / 20),
        )
        await this.#changed.until(hasEnded, delayMs, signal)
      }
      if (this.#state === 'disconnected' && (await this.#isResent())) return
      await this.#deps.flushReports(this.#build.title)
      await this.#publishVerdict()
      // Bazel does not wait for the logs, which may have to come from other nodes.
      if (await this.writer.keepLogs()) await this.#publishVerdict()
      if (this.#published !== undefined) this.#deps.replicate(this.#published)
    } catch (error) {
      if (!signal.aborted)
        log.warn({ err: error, ...this.#build }, 'the end of a build was not recorded')
    }
  }

  /** Waits for Bazel to resend the stream, to any node, and returns whether it has. */
  async #isResent(): Promise<boolean> {
    await sleep(this.#deps.clock, RESEND_MS, this.#deps.signal)
    const events = (await this.#update({}))?.events
    return events !== undefined && events.digest !== this.#published?.digest
  }

  async #publishVerdict(): Promise<void> {
    for (let count = 1; ; count++) {
      try {
        return await this.#publish(this.#facts.verdict ?? NO_VERDICT)
      } catch (error) {
        // A refused token stays refused.
        if (count === VERDICT_RETRY.count || hasCode(error, 'MESH0603')) throw error
      } finally {
        this.#hasTriedVerdict = true
        this.#changed.ring()
      }
      await sleep(this.#deps.clock, VERDICT_RETRY.delayMs, this.#deps.signal)
    }
  }

  async #publish(verdict?: BuildVerdict): Promise<void> {
    const events = await this.#snapshot()
    const isNew = verdict !== undefined || events?.digest !== this.#published?.digest
    // An idle stream sends only a heartbeat, since its client may have moved to another endpoint.
    await this.#update({
      ...(isNew && { details: this.#facts.details(), events, verdict }),
      ...(verdict && { report: this.#facts.report }),
    })
    this.#published = events
  }

  #update(update: Partial<BuildUpdate>): Promise<BuildDescription | undefined> {
    return this.#sender.update({ ...this.#build, startedAtWall: this.#facts.startMs, ...update })
  }

  async #snapshot(): Promise<StoredEvents | undefined> {
    try {
      return await this.writer.snapshot()
    } catch (error) {
      this.#deps.log.warn({ err: error, ...this.#build }, 'build events were not stored')
      return this.#published
    }
  }
}
