/**
 * Measures the root's message traffic while all machines run one-minute jobs, in trees of height 2 (flat), 3 and 4.
 * Uses production schedulers and messages in virtual time. Byte counts are before encryption.
 */
import { NodeTree } from './farm/node-tree.ts'
import { breathe, figure, sized, type Context, type Figure, type Subject } from '../subject.ts'

const LEAVES: Readonly<Record<Context['scale'], number>> = { quick: 1_000, long: 10_000 }
/** Time until every machine has work. */
const SETTLE_MS = 40_000
const MEASURE_MS = 20_000
/** Number of jobs per request. */
const BATCH = sized(10_000, 500)
const SEED = 1

/** Returns roughly equal fan-outs for all levels. */
function fanoutsOf(leaves: number, height: number): number[] {
  const fanouts: number[] = []
  let left = leaves
  for (let levels = height - 1; levels > 0; levels--) {
    const fanout = Math.round(left ** (1 / levels))
    fanouts.push(fanout)
    left = Math.ceil(left / fanout)
  }
  return fanouts
}

export const subject: Subject = {
  name: 'tree',
  async run({ log, scale, signal }) {
    const figures: Record<string, Figure> = {}
    for (const height of [2, 3, 4]) {
      await breathe()
      signal.throwIfAborted()
      const fanouts = fanoutsOf(sized(LEAVES[scale], 27), height)
      const startedAt = performance.now()
      const tree = new NodeTree({ fanouts, seed: SEED })
      // Submit more jobs than the machines can start during the run.
      const jobs = 3 * tree.leafCount
      for (let from = 0; from < jobs; from += BATCH)
        tree.submit(`request ${from}`, Math.min(BATCH, jobs - from))
      tree.run(SETTLE_MS)
      tree.resetTraffic()
      tree.run(MEASURE_MS)
      const seconds = MEASURE_MS / 1_000
      const name = `height ${height}, ${fanouts.join(' x ')}`
      const ended = tree.finishedCount / seconds
      log(
        `${name}: ${tree.leafCount} machines, ${ended.toFixed(1)} jobs/s ended, ${((performance.now() - startedAt) / 1000).toFixed(1)} s`,
      )
      figures[`${name}, jobs ended`] = figure(ended, '/s')
      for (const direction of ['in', 'out'] as const) {
        const { messages, bytes } = tree.traffic[direction]
        log(`${name}: ${direction} ${messages / seconds} messages/s, ${bytes / seconds} bytes/s`)
        figures[`${name}, messages ${direction}`] = figure(messages / seconds, '/s')
        figures[`${name}, bytes ${direction}`] = figure(bytes / seconds / 1_000, 'kB/s')
      }
      figures[`${name}, the root's scheduler`] = figure(
        (100 * tree.rootMs) / MEASURE_MS,
        '% of a processor',
      )
    }
    return figures
  },
}
