/**
 * Translates between the scheduler's list of mirrors and the worker, for which a mirror is a lease like any other. It
 * keeps mirrors out of the reported attempts, so that no scheduler reserves CPUs for them or counts their outcomes. Pure.
 */
import { MIRROR_END_CHARS_MAX } from '../../wire/work/lending-messages.ts'
import type {
  AttemptOutcome,
  DesiredStateMessage,
  SyncMessage,
} from '../../wire/work/work-messages.ts'

type Attempts = Pick<SyncMessage, 'running' | 'finished'>

export class WorkerMirrors {
  /** The setting `worker.lending`. */
  isEnabled: boolean
  /** The mirrors that the worker runs, or whose outcomes it still has. */
  #granted = new Set<string>()

  constructor(isEnabled: boolean) {
    this.isEnabled = isEnabled
  }

  /** Returns the message with its mirrors among the grants, allotments, cancellations and acknowledgements. */
  commandsOf(message: DesiredStateMessage): DesiredStateMessage {
    const own = this.isEnabled ? message : withLendingOff(message)
    const { mirrors = [], grants, allotments = [], cancel, ack } = own
    if (mirrors.length === 0 && this.#granted.size === 0) return own
    const listed = new Set(mirrors.map(({ attempt }) => attempt))
    const over = [...this.#granted.difference(listed)]
    const leases = mirrors.flatMap(({ attempt, lease }) =>
      lease === undefined || this.#granted.has(attempt) ? [] : [lease],
    )
    for (const { attempt } of leases) this.#granted.add(attempt)
    return {
      ...own,
      grants: [...grants, ...leases],
      allotments: [...allotments, ...mirrors.map(({ attempt, cpus }) => ({ attempt, cpus }))],
      cancel: [...cancel, ...over],
      ack: [...ack, ...over],
    }
  }

  /** Splits all attempts of the worker into those of jobs and the state of its mirrors. */
  reportOf({ running, finished }: Attempts): Attempts & Pick<SyncMessage, 'lending'> {
    if (this.#granted.size === 0)
      return { running, finished, ...(this.isEnabled && { lending: {} }) }
    const isMirror = ({ attempt }: { attempt: string }): boolean => this.#granted.has(attempt)
    const mirrors = [
      ...running.filter(isMirror).map(({ attempt }) => ({ attempt })),
      ...finished
        .filter(isMirror)
        .map(({ attempt, outcome }) => ({ attempt, ended: endTextOf(outcome) })),
    ]
    this.#granted = new Set(mirrors.map(({ attempt }) => attempt))
    return {
      running: running.filter((one) => !isMirror(one)),
      finished: finished.filter((one) => !isMirror(one)),
      ...(this.isEnabled && { lending: { mirrors } }),
    }
  }
}

function endTextOf(outcome: AttemptOutcome): string {
  const text = 'message' in outcome ? outcome.message : 'reason' in outcome ? outcome.reason : ''
  return (text || 'it ended').slice(0, MIRROR_END_CHARS_MAX).toWellFormed()
}

const withLendingOff = (message: DesiredStateMessage): DesiredStateMessage => ({
  ...message,
  grants: message.grants.map((lease) => (lease.mayLend ? { ...lease, mayLend: undefined } : lease)),
  mirrors: undefined,
  lenders: undefined,
})
