/** Follows the requests of an oversized graph that precede its last one. The display shows the oldest that is running. */
import { outputFileName } from '../../client/outputs/output-directory.ts'
import { followRequest } from '../../client/submit/submission.ts'
import { RequestView } from '../../wire/api/api.ts'
import { followWithProgress, type FollowContext } from './follow.ts'

export class LeadingParts {
  readonly #following: FollowContext
  readonly #keepGoing: boolean
  readonly #ended: RequestView[] = []
  readonly #detach = new AbortController()
  #display: Promise<void> = Promise.resolve()
  #shown: RequestView | undefined

  constructor(following: FollowContext, { keepGoing }: { readonly keepGoing: boolean }) {
    this.#following = following
    this.#keepGoing = keepGoing
  }

  /** Waits for a part. When `stop` aborts, the part is cancelled if another has failed, and otherwise left running. */
  async follow(accepted: RequestView, stop: AbortSignal): Promise<'done' | 'failed' | 'stop'> {
    const { client } = this.#following
    const signal = AbortSignal.any([stop, this.#detach.signal])
    this.#display = this.#display.then(() => this.#show(accepted, signal))
    const ended = await followRequest(client, accepted.id, {
      onEvent: ignore,
      onNotice: ignore,
      isBrief: true,
      signal,
    })
    if (ended === undefined) {
      if (this.#ended.some((part) => this.#endOf(part) === 'stop'))
        await client.send(RequestView, 'POST', `/api/requests/${accepted.id}/cancel`)
      return 'stop'
    }
    this.#ended.push(ended)
    return this.#endOf(ended)
  }

  #endOf({ state }: RequestView): 'done' | 'failed' | 'stop' {
    return state === 'done' || (state === 'failed' && this.#keepGoing) ? state : 'stop'
  }

  async #show(accepted: RequestView, signal: AbortSignal): Promise<void> {
    if (signal.aborted) return
    this.#shown = accepted
    // If the connection fails, `follow` reports it.
    const ended = await followWithProgress({ ...this.#following, signal }, accepted.id).catch(
      () => accepted,
    )
    if (ended === undefined && !signal.aborted) this.#detach.abort()
  }

  /**
   * Describes why the last part was not reached: the request that the user detached from, or else the first that did not
   * succeed, with the failures of all, and those of their outputs that are among `places`.
   */
  outcome(places: readonly string[]): {
    readonly request: RequestView
    readonly isDetached: boolean
  } {
    const isDetached = this.#detach.signal.aborted
    const request = isDetached ? this.#shown : this.#ended.find(({ state }) => state !== 'done')
    if (request === undefined) throw new Error('all parts were built')
    const wanted = new Set(places)
    const outputs = this.#ended
      .flatMap((part) => Object.entries(part.outputs))
      .filter(([name, made]) =>
        Object.keys(made).every((output) => wanted.has(outputFileName(name, output))),
      )
    const failures = this.#ended.flatMap((part) => part.failures)
    return { request: { ...request, failures, outputs: Object.fromEntries(outputs) }, isDetached }
  }
}

const ignore = (): void => undefined
