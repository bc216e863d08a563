/** `GET /api/timeline`: attempts as bars on a timeline. They are tracked only while a client is watching. */
import { MeshError } from '../../../base/errors.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import {
  isAttemptLive,
  executingNodeOf,
  type Attempt,
  type Job,
  type Step,
} from '../../../scheduler/state/model.ts'
import { lenderRunsOf } from '../../../views/lending.ts'
import { lendingOf } from '../../../wire/jobs/lending.ts'
import type { TimelineBar, Timeline } from '../../../wire/work/timeline.ts'
import type { State } from '../../../scheduler/state/state.ts'

const BARS_MAX = 20_000
/** Time after the last query at which tracking stops. */
const FOLLOWED_MS = 60_000

interface Known {
  /** Sequence number of the bar's last change. */
  readonly seq: number
  readonly bar: TimelineBar
}

export class TimelineRecorder {
  readonly #state: State
  /** Bars by id, most recently changed last. */
  readonly #bars = new BoundedMap<string, Known>(BARS_MAX)
  #seq = 0
  /** Part of the clients' cursors. Changes whenever recording restarts, so that they reload the whole timeline. */
  #epoch = 0
  #askedAtMs: number | undefined

  constructor(state: State) {
    this.#state = state
  }

  take({ job }: Pick<Step, 'job'>): void {
    if (this.#askedAtMs === undefined || job === undefined) return
    for (const attempt of job.attempts) this.#note(attempt)
  }

  /** Returns the attempts that changed since the cursor `after`, or all attempts if the cursor is empty or stale. */
  view(after: string, moment: { readonly nowMs: number; readonly wallMs: number }): Timeline {
    if (this.#askedAtMs === undefined) this.#begin(moment.wallMs)
    this.#askedAtMs = moment.nowMs
    const [epoch, seq] = cursorOf(after)
    const known = epoch === this.#epoch ? seq : 0
    const bars: TimelineBar[] = []
    for (const { seq: changed, bar } of this.#bars.values()) if (changed > known) bars.push(bar)
    return { v: 1, next: `${this.#epoch}.${this.#seq}`, bars }
  }

  /** Stops recording attempts if no client has requested the timeline recently. Called once per heartbeat. */
  beat(nowMs: number): void {
    if (this.#askedAtMs === undefined || nowMs - this.#askedAtMs < FOLLOWED_MS) return
    this.#askedAtMs = undefined
    this.#bars.clear()
  }

  #begin(wallMs: number): void {
    this.#epoch = Math.max(this.#epoch + 1, wallMs)
    this.#seq = 0
    const archived = this.#state.archive.attempts().take(BARS_MAX)
    const attempts = [...archived, ...this.#state.attempts.loaded()].toSorted(
      (a, b) => endOf(a) - endOf(b),
    )
    for (const attempt of attempts.slice(-BARS_MAX)) this.#note(attempt)
  }

  #note(attempt: Attempt): void {
    if (attempt.job.slot !== undefined) return
    const isSame = this.#bars.get(attempt.id)?.bar.state === attempt.state
    const lending = lendingOf(attempt)
    if (isSame && (lending === undefined || !isAttemptLive(attempt))) return
    const bar = barOf(attempt)
    if (!isSame) this.#put(bar)
    for (const { lender, fromMs, toMs } of lenderRunsOf(bar, lending))
      this.#put({
        ...bar,
        id: `${bar.id}/${lender.peerId}`,
        node: lender.name,
        state: toMs === null ? 'building' : 'done',
        fromMs,
        toMs,
        phases: {},
        lent: lender,
      })
  }

  #put(bar: TimelineBar): void {
    this.#bars.delete(bar.id)
    this.#seq += 1
    this.#bars.set(bar.id, { seq: this.#seq, bar })
  }
}

const endOf = ({ endedAtWall = Infinity }: Attempt): number => endedAtWall

function barOf(attempt: Attempt): TimelineBar {
  const { id, job, state, startedAtWall, endedAtWall, phases } = attempt
  const step = stepOf(job)
  return {
    id,
    job: step?.id ?? job.id,
    request: step?.request.wire.id ?? '',
    name: step?.derivation.name ?? '',
    node: executingNodeOf(attempt).name,
    state,
    fromMs: startedAtWall,
    toMs: isAttemptLive(attempt) ? null : (endedAtWall ?? startedAtWall),
    phases,
  }
}

function stepOf({ waiters, shownBy }: Job): Step | undefined {
  const [step] = waiters.size > 0 ? waiters : shownBy
  return step
}

function cursorOf(text: string): readonly [epoch: number, seq: number] {
  if (text === '') return [0, 0]
  const [, epoch, seq] = /^(\d{1,15})\.(\d{1,15})$/.exec(text) ?? []
  if (epoch === undefined)
    throw new MeshError('MESH0002', `after "${text}" is no cursor`, {
      hints: ['take the `next` of an earlier answer, or leave it out'],
    })
  return [Number(epoch), Number(seq)]
}
