/** Keeps the stores from evicting the outputs of a request, until this client has written them or is gone. */
import { deadline, sleep } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import {
  DOWNLOAD_REPORT_MS,
  DownloadReportResponse,
  WRITTEN_PER_REPORT_MAX,
} from '../../wire/jobs/download-report.ts'
import type { Client } from '../api/client.ts'

/** A root that has restarted knows of no hold. */
const RETRY_MS = 1_000
const ANSWER_MS = 10_000
/** Without the last report, the hold ends a minute later. */
const LAST_ANSWER_MS = 500

/** No method rejects: an output that is evicted after all is built again. */
export class OutputHold implements AsyncDisposable {
  readonly #client: Client
  readonly #id: string
  readonly #clientId: string
  readonly #ended = new AbortController()
  /** Set if reports are useless: to a private node, or for the request of another member. */
  #isOff: boolean
  #hasFailed = false
  readonly #written: Digest[] = []
  /** How many of `#written` the root knows. */
  #reportedCount = 0

  constructor(client: Client, id: string) {
    const { random, privateNode } = client.context
    this.#client = client
    this.#id = id
    this.#clientId = randomId(random, 'c')
    this.#isOff = privateNode !== undefined
    this.#repeat().catch(() => undefined)
  }

  async #repeat(): Promise<void> {
    const { signal } = this.#ended
    while (!this.#isOff) {
      await this.#report()
      await sleep(
        this.#client.context.clock,
        this.#hasFailed ? RETRY_MS : DOWNLOAD_REPORT_MS,
        signal,
      )
    }
  }

  /** Lets one output go, so that its space can take the next. It does not wait for a root that has not answered. */
  async written(entry: Entry): Promise<void> {
    const blob = blobOf(entry)
    if (blob === undefined) return
    this.#written.push(blob.digest)
    if (!this.#hasFailed) await this.#report()
  }

  /** Whether other clients hold outputs, whose space returns soon. */
  othersHold(): Promise<boolean> {
    return this.#report()
  }

  /** Returns whether other clients hold outputs. */
  async #report({ isLast = false } = {}): Promise<boolean> {
    if (this.#isOff) return false
    const { clock } = this.#client.context
    const late = (): Error => new MeshError('MESH0120', 'the root did not answer in time')
    using limit = isLast
      ? deadline(clock, LAST_ANSWER_MS, late)
      : deadline(clock, ANSWER_MS, late, this.#ended.signal)
    const from = this.#reportedCount
    const written = this.#written.slice(from, from + WRITTEN_PER_REPORT_MAX)
    try {
      const { othersHold } = await this.#client.call(
        'POST /api/requests/{id}/download',
        DownloadReportResponse,
        {
          id: this.#id,
          body: { client: this.#clientId, written, isLast },
          signal: limit.signal,
          isTriedOnce: true,
        },
      )
      this.#hasFailed = false
      this.#reportedCount = from + written.length
      return othersHold
    } catch (error) {
      this.#isOff ||= hasCode(error, 'MESH0601', 'MESH0603')
      this.#hasFailed = true
      this.#reportedCount = 0
      return false
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#ended.signal.aborted) return
    this.#ended.abort()
    await this.#report({ isLast: true })
  }
}
