/** Matches responses to pending requests by id. */
import { raceWithAbort } from '../../base/or-aborted.ts'

export class PendingReplies<T> {
  readonly #waiting = new Map<
    number,
    { resolve: (reply: T) => void; reject: (error: unknown) => void }
  >()

  expect(id: number, signal: AbortSignal): Promise<T> {
    const reply = new Promise<T>((resolve, reject) => this.#waiting.set(id, { resolve, reject }))
    const answer = raceWithAbort(reply, signal)
    answer.catch(() => undefined) // Avoid an unhandled rejection if the caller fails before it awaits the response.
    return answer
  }
  forget(id: number): void {
    this.#waiting.delete(id)
  }
  settle(id: number, reply: T): void {
    this.#waiting.get(id)?.resolve(reply)
  }
  fail(error: Error): void {
    for (const { reject } of this.#waiting.values()) reject(error)
  }
}
