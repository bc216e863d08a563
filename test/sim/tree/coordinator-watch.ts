/** Watches one run of one node's scheduler, and checks at its end that the journal gives the same state. */
import { compressInMemory } from '../../../src/node/coordinator/driver/compress-in-memory.ts'
import {
  compactionFilterOf,
  snapshotOf,
} from '../../../src/node/coordinator/journal/compaction-filter.ts'
import type { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { checkReplay, StoringWatch } from './coordinator-invariants.ts'
import type { Driver } from './driver.ts'
import { PatienceWatch } from './patience-watch.ts'
import { checkRunsOnce } from './sim-slots.ts'
import type { TreeSimulation } from './tree-simulation.ts'

/** The numbers of events between compactions of the journal, and between compressions of finished requests. */
const COMPACT_EVERY = 300
const ARCHIVE_EVERY = 7

interface Compaction {
  /** Number of leading journal records that `isNeeded` filters. */
  readonly count: number
  readonly isNeeded: (fact: JournalRecord) => boolean
  readonly learnt: readonly JournalRecord[]
}

export class CoordinatorWatch {
  readonly #sim: TreeSimulation
  readonly #driver: Driver
  readonly #storing: StoringWatch
  readonly #patience: PatienceWatch
  #compaction: Compaction
  #eventCount = 0

  constructor(sim: TreeSimulation, driver: Driver) {
    this.#sim = sim
    this.#driver = driver
    this.#storing = new StoringWatch(sim)
    this.#patience = new PatienceWatch(sim)
    this.#compaction = this.#beginCompaction()
  }

  #beginCompaction(): Compaction {
    const { scheduler, allFacts } = this.#driver
    return {
      count: allFacts.length,
      isNeeded: compactionFilterOf(scheduler.state),
      learnt: snapshotOf(scheduler.state, this.#driver.moment().wallMs),
    }
  }

  afterEvent(): void {
    const { scheduler } = this.#driver
    if (scheduler.state.requests.size === 0) return
    checkRunsOnce(this.#sim, scheduler)
    this.#storing.look(scheduler)
    this.#patience.look(scheduler)
    this.#eventCount += 1
    if (this.#eventCount % COMPACT_EVERY === 0) this.#compaction = this.#beginCompaction()
    if (this.#eventCount % ARCHIVE_EVERY === 0)
      scheduler.state.archive.shrink(compressInMemory, 1, 0)
  }

  onFact(fact: JournalRecord): void {
    if (fact.type === 'closed') this.#storing.onClosed(this.#driver.scheduler, fact)
    if (fact.type === 'retried') this.#patience.beginAnew(fact.request)
  }

  /** Replays the journal as it is, and as it would be after a compaction that ran beside the appends. */
  checkJournal(): void {
    const { scheduler, allFacts: all } = this.#driver
    const { count, isNeeded, learnt } = this.#compaction
    const compacted = [...all.slice(0, count).filter(isNeeded), ...learnt, ...all.slice(count)]
    checkReplay(this.#sim, scheduler, all)
    checkReplay(this.#sim, scheduler, compacted, { isCompacted: true })
  }
}
