/** Keeps the stores from evicting the outputs of a request, until this client has written them or is gone. */
import * as z from 'zod'
import { deadline, sleep } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import { DOWNLOAD_REPORT_MS, type DownloadReport } from '../../wire/jobs/download-report.ts'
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
  /** Set if reports are useless: to a private node, to a root of 0.6, or for the request of another member. */
  #isOff: boolean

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
      const isHeard = await this.#report({}, ANSWER_MS, signal)
      await sleep(this.#client.context.clock, isHeard ? DOWNLOAD_REPORT_MS : RETRY_MS, signal)
    }
  }

  /** Lets one output go, so that its space can take the next. */
  async written(entry: Entry): Promise<void> {
    const blob = blobOf(entry)
    if (blob !== undefined) await this.#report({ written: [blob.digest] }, ANSWER_MS)
  }

  async #report(
    report: Omit<DownloadReport, 'client'>,
    limitMs: number,
    signal?: AbortSignal,
  ): Promise<boolean> {
    if (this.#isOff) return false
    const late = (): Error => new MeshError('MESH0120', 'the root did not answer in time')
    using limit = deadline(this.#client.context.clock, limitMs, late, signal)
    try {
      await this.#client.call('POST /api/requests/{id}/download', z.object({}), {
        id: this.#id,
        body: { client: this.#clientId, ...report },
        signal: limit.signal,
        isTriedOnce: true,
      })
      return true
    } catch (error) {
      this.#isOff ||= hasCode(error, 'MESH0601', 'MESH0603')
      return false
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#ended.abort()
    await this.#report({ isLast: true }, LAST_ANSWER_MS)
  }
}
