/** Tells a user who waits for a log that the root, which knows where logs are, cannot be reached. */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { JobView } from '../../wire/api/api.ts'
import type { Client } from './client.ts'

const LOOK_MS = 5_000

/** Asks for the job now and then until it is disposed of, and says so once for each absence of the root. */
export function tellOfLostRoot(
  { client, clock }: { readonly client: Client; readonly clock: Clock },
  job: string,
  say: (text: string) => void,
): Disposable {
  const stop = new AbortController()
  const { signal } = stop
  const watch = async (): Promise<void> => {
    let isTold = false
    for (;;) {
      await sleep(clock, LOOK_MS, signal)
      try {
        await client.json(JobView, `/api/jobs/${encodeURIComponent(job)}`, { signal })
        isTold = false
      } catch (error) {
        // Other errors are told by the reader of the log.
        if (isTold || !hasCode(error, 'MESH0120')) continue
        isTold = true
        say(`${messageOf(error)}; the log may pause until the root is back`)
      }
    }
  }
  watch().catch(() => undefined) // It ends by the abort.
  return { [Symbol.dispose]: () => stop.abort() }
}
