/** The steps of daemon shutdown. Each has a timeout, so none can keep the process from exiting. */
import type { Logger } from 'pino'
import { sleep, type Clock } from '../../../base/clock.ts'
import type { Config } from '../../config/config.ts'
import type { Daemon } from '../node-system.ts'
import { reportDrainProgress, type DrainProgress } from '../../process/drain-notice.ts'

/** How long `stop` may take before the process ends without it. */
const STOP_MS_MAX = 10_000
/** Timeout for stopping builds, notifying their coordinator and handing over their last outputs. */
const HAND_BACK_MS_MAX = 8_000

/** Margin for overhead outside the shutdown steps on a heavily loaded machine. */
const AROUND_MS_MAX = 30_000

interface Ending {
  readonly clock: Clock
  readonly log: Logger
}

/** Returns the maximum time from the first signal to process exit. */
export const shutdownMsMax = ({ drainDeadlineMs }: Pick<Config, 'drainDeadlineMs'>): number =>
  drainDeadlineMs + HAND_BACK_MS_MAX + STOP_MS_MAX + AROUND_MS_MAX

/** Stops accepting builds and waits for the running ones, reporting progress. */
export async function drainDaemon(
  daemon: Daemon,
  ending: Ending,
  { drainDeadlineMs }: Config,
  tell: (text: string, draining: DrainProgress) => void,
): Promise<undefined> {
  using notice = reportDrainProgress(
    { clock: ending.clock, running: () => daemon.running(), tell },
    { deadlineMs: drainDeadlineMs },
  )
  void notice
  const late = 'running builds or the hand-over did not end in time'
  await within(drainDeadlineMs, (signal) => daemon.drain(signal), ending, {
    late,
    failed: 'draining failed',
  })
}

/** Returns unfinished builds to the coordinator, to be run elsewhere. */
export async function returnUnfinishedBuilds(daemon: Daemon, ending: Ending): Promise<void> {
  const late = 'running builds were not handed back in time'
  await within(HAND_BACK_MS_MAX, () => daemon.handBack(), ending, {
    late,
    failed: 'handing back failed',
  })
}

export async function stopDaemon(daemon: Daemon, ending: Ending): Promise<void> {
  const late = 'the daemon did not stop in time'
  await within(STOP_MS_MAX, () => daemon.stop(), ending, { late, failed: 'stopping failed' })
}

/** Waits up to `limitMs` for `work`, then aborts it. Errors are only logged, so that shutdown continues. */
async function within(
  limitMs: number,
  work: (signal: AbortSignal) => Promise<void>,
  { clock, log }: Ending,
  messages: { readonly late: string; readonly failed: string },
): Promise<void> {
  const limit = new AbortController()
  const late = sleep(clock, limitMs, limit.signal).then(
    () => log.warn(messages.late),
    () => undefined,
  )
  const done = work(limit.signal).catch((error: unknown) =>
    log.error({ err: error }, messages.failed),
  )
  await Promise.race([done, late])
  limit.abort()
}
