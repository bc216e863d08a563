/**
 * Measures what each placement heuristic gains in the situation that it exists for, in simulated time. The peer is the
 * same scheduler on the same seeds, with the heuristic's methods replaced by ones that do nothing. Figures are means, and
 * the range is that of the seeds' ratios. `BENCH_CASES` chooses among the names of the heuristics.
 */
import { mock } from 'node:test'
import { CpuClaims } from '../../src/scheduler/plan/claims.ts'
import { CpuContenders } from '../../src/scheduler/plan/contenders.ts'
import { DelayScheduling } from '../../src/scheduler/plan/delay-scheduling.ts'
import { CpuHolders } from '../../src/scheduler/plan/holders.ts'
import { ParentCpuOffers } from '../../src/scheduler/plan/parent-cpu-offers.ts'
import { Stragglers } from '../../src/scheduler/plan/stragglers.ts'
import { GIB } from '../../test/scheduler/samples.ts'
import { breathe, compared, isChosen, mean, sized, type Figure, type Subject } from '../subject.ts'
import {
  largeInputs,
  mixedSizes,
  slowedMachine,
  smallAfterWide,
  wideAmongSmall,
  type Case,
} from './heuristics/cases.ts'

const SEEDS = Array.from({ length: sized(10, 1) }, (_, at) => at + 1)
const MIXED_SPEEDS = [1, 1, 1, 2, 2, 4]
const EQUAL_SPEEDS = [1, 1, 1, 1, 1, 1]

interface Heuristic {
  readonly name: string
  readonly cases: Readonly<Record<string, Case>>
  turnOff(): void
}

const nothing = (): undefined => undefined

const HEURISTICS: readonly Heuristic[] = [
  {
    name: 'duplicates of stragglers',
    cases: {
      'mixed speeds, one machine 10 times slower': slowedMachine(MIXED_SPEEDS, 10),
      'equal speeds, one machine 10 times slower': slowedMachine(EQUAL_SPEEDS, 10),
    },
    turnOff: () => mock.method(Stragglers.prototype, 'plan', nothing),
  },
  {
    name: 'waiting for a faster node',
    cases: { 'mixed speeds': slowedMachine(MIXED_SPEEDS, 1) },
    turnOff: () => mock.method(DelayScheduling.prototype, 'holdForFaster', nothing),
  },
  {
    name: 'waiting for a larger node',
    cases: { 'mixed sizes': mixedSizes },
    turnOff: () => mock.method(DelayScheduling.prototype, 'holdForLarger', nothing),
  },
  {
    name: 'waiting for the node with the inputs',
    cases: {
      'tests of 1 s': largeInputs(2 * GIB, 1_000),
      'tests of 10 s': largeInputs(2 * GIB, 10_000),
    },
    turnOff: () => mock.method(DelayScheduling.prototype, 'waitForInputs', nothing),
  },
  {
    name: 'claims',
    cases: { 'a wide job among small ones': wideAmongSmall },
    turnOff: () => mock.method(CpuClaims.prototype, 'bigOf', nothing),
  },
  {
    name: 'holders',
    cases: { 'small jobs after wide ones': smallAfterWide(false) },
    turnOff() {
      mock.method(CpuHolders.prototype, 'areOn', () => false)
      mock.method(CpuHolders.prototype, 'on', () => [])
    },
  },
  {
    name: 'contenders',
    cases: { 'small jobs after wide ones': smallAfterWide(false) },
    turnOff() {
      mock.method(CpuContenders.prototype, 'dispute', () => false)
      mock.method(CpuContenders.prototype, 'lackingCpus', () => [].values())
    },
  },
  {
    name: 'parent offers',
    cases: { 'small jobs after wide ones, below a relay': smallAfterWide(true) },
    turnOff() {
      mock.method(ParentCpuOffers.prototype, 'made', nothing)
      mock.method(ParentCpuOffers.prototype, 'keptOn', () => 0)
      mock.method(ParentCpuOffers.prototype, 'isWanted', () => true)
    },
  },
]

function figureOf(on: readonly number[], off: readonly number[]): Figure {
  const ratios = on.map((seconds, at) => compared(seconds, 's', off[at] ?? 0).ratio ?? 1)
  return {
    ...compared(mean(on), 's', mean(off)),
    range: [Math.min(...ratios), Math.max(...ratios)],
  }
}

export const subject: Subject = {
  name: 'heuristics',
  async run({ signal, log }) {
    const figures: Record<string, Figure> = {}
    for (const heuristic of HEURISTICS.filter(({ name }) => isChosen(name)))
      for (const [title, run] of Object.entries(heuristic.cases)) {
        await breathe()
        signal.throwIfAborted()
        log(`${heuristic.name}: ${title}`)
        const on = SEEDS.map((seed) => run(seed))
        const off = SEEDS.map((seed) => {
          using restore = new DisposableStack()
          restore.defer(() => mock.reset())
          heuristic.turnOff()
          return run(seed)
        })
        for (const measure of Object.keys(on[0] ?? {})) {
          const secondsOf = (runs: typeof on): number[] => runs.map((one) => one[measure] ?? 0)
          figures[`${heuristic.name}: ${title}: ${measure}`] = figureOf(
            secondsOf(on),
            secondsOf(off),
          )
        }
      }
    return figures
  },
}
