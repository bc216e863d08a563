/** Journals cases in which two runs of an action produced different outputs, and preserves both results. */
import { VERIFICATION_BUILDS_MAX } from '../../wire/jobs/derivation.ts'
import type { VoteWire } from '../../wire/work/journal-records.ts'
import { blobOf, type Entry } from '../../wire/core/tree.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { Step } from '../state/model.ts'

export class DivergenceRecorder {
  readonly #context: SchedulerContext
  #copyCount = 0

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Records a divergence found outside verification, through a late result or a rebuild. */
  differ(
    found: 'late' | 'rebuilt',
    step: Step,
    used: VoteWire | undefined,
    other: VoteWire | undefined,
  ): void {
    const { job } = step
    if (job === undefined || used === undefined || other === undefined) return
    if (used.action !== other.action || used.attempt === other.attempt) return
    const before = this.#context.state.comparisons.divergences.get(job.id)?.votes ?? [used]
    if (before.some(({ attempt }) => attempt === other.attempt)) return
    this.#context.fact({
      type: 'diverged',
      job: job.id,
      name: step.derivation.name,
      request: step.request.wire.id,
      found,
      votes: [...before, other].slice(0, VERIFICATION_BUILDS_MAX),
      atWall: this.#context.eventTime.wallMs,
    })
    this.keep([used, other])
  }

  /** Copies the diverging outputs to a store node, on a best-effort basis. */
  keep(votes: readonly VoteWire[]): void {
    const stores = [...this.#context.nodes.values()].filter(
      ({ connected, record, state }) =>
        connected && record.roles.includes('store') && state !== 'full',
    )
    for (const { node, outputs } of votes) {
      if (this.#context.recordOf(node.peerId)?.roles.includes('store') === true) continue
      const [store] = stores
      const entries = Object.values(outputs ?? {}).filter((entry: Entry) => blobOf(entry))
      if (store === undefined || entries.length === 0) continue
      this.#copyCount += 1
      this.#context.ask({
        type: 'copy',
        copy: {
          id: `v-${this.#copyCount}`,
          entries,
          from: [node.peerId],
          to: store.peerId,
          isAwaited: false,
        },
      })
    }
  }
}
