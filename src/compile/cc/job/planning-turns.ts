/**
 * Plans one compile at a time, and lets all I/O go first. A build starts with dozens of compiles at once, and the first
 * could otherwise not be sent before the last was planned. Of those that arrive together, large sources go first.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { afterPendingIo } from '../../../io/async/pending-io.ts'

export class PlanningTurns {
  readonly #waiting: { readonly sourceBytes: number; readonly resolve: () => void }[] = []
  #isRunning = false

  take(sourceBytes: number): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#waiting.push({ sourceBytes, resolve })
    if (!this.#isRunning) void this.#run()
    return promise
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    await nextTurn()
    while (this.#waiting.length > 0)
      for (const { resolve } of this.#waiting
        .splice(0)
        .toSorted((a, b) => b.sourceBytes - a.sourceBytes)) {
        resolve()
        await afterPendingIo()
      }
    this.#isRunning = false
  }
}
