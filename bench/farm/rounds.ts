/** Paired rounds on the farm, in which the order of the tools alternates. */
import { IS_SMALLEST, pairedMediansOf, type Context, type Figures } from '../subject.ts'
import { buildOnFarm, type Alone, type BuildCost, type Farm, type Trial } from './farm-run.ts'

const VOID_ROUNDS_MAX = 2

type Costs = ReadonlyMap<string, BuildCost>

interface Round {
  readonly round: number
  readonly alone: Alone
  /** The runs without mesh of the steps that have their own task. */
  readonly expected?: ReadonlyMap<string, Alone>
}

/** Runs each tool on a new farm, and returns their costs. Throws if mesh gives another result, or a peer keeps failing. */
export async function runRound(
  trial: Trial,
  farms: ReadonlyMap<string, Farm>,
  { round, alone, expected = new Map() }: Round,
): Promise<Map<string, Costs>> {
  for (let voidCount = 0; ; voidCount += 1) {
    const all = new Map<string, Costs>()
    let fault: string | undefined
    for (const [tool, farm] of round % 2 === 0 ? farms : [...farms].toReversed()) {
      const costs = await buildOnFarm(trial, farm)
      all.set(tool, costs)
      for (const [step, cost] of costs) {
        trial.log(`round ${round + 1}, ${tool}, ${step}: ${cost.elapsedSeconds.toFixed(2)} s`)
        if (!tool.startsWith('mesh')) fault ??= cost.fault && `${tool}, ${step}: ${cost.fault}`
        else if (cost.objects !== (expected.get(step) ?? alone).objects)
          throw new Error(`${tool}, ${step} gave another result than a run without it`)
      }
    }
    // A peer may well keep a tiny build local.
    if (fault === undefined || IS_SMALLEST) return all
    if (voidCount === VOID_ROUNDS_MAX) throw new Error(fault)
    trial.log(`the round is void: ${fault}`)
  }
}

/** Measures three rounds under `--long`, and otherwise one. */
export async function inRounds(
  { scale }: Context,
  measure: (round: number) => Promise<Figures>,
): Promise<Figures> {
  const rounds: Figures[] = []
  while (rounds.length < (scale === 'long' ? 3 : 1)) rounds.push(await measure(rounds.length))
  return pairedMediansOf(rounds)
}
