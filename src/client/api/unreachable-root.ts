/** Warns a user who is following a log when the root, which locates logs, is unreachable. */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { JobView } from '../../wire/api/api.ts'
import type { Client } from './client.ts'

const LOOK_MS = 5_000

/** Polls the job until disposed, and prints one warning per outage of the root. */
export function warnIfRootUnreachable(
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
        await client.call('GET /api/jobs/{id}', JobView, { id: job, signal })
        isTold = false
      } catch (error) {
        // The log reader reports other errors.
        if (isTold || !hasCode(error, 'MESH0120')) continue
        isTold = true
        say(`${messageOf(error)}; the log may pause until the root is back`)
      }
    }
  }
  watch().catch(() => undefined) // Ignore the rejection that ends the polling loop on abort.
  return { [Symbol.dispose]: () => stop.abort() }
}
