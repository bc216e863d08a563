/**
 * `npm run sim -- --seeds N [--seed S]` runs N simulations starting at seed S; see `USAGE` for other options. Stops at
 * the first broken invariant, and prints the seed and the end of the trace; `--keep-going` prints each failing seed
 * instead. With `--nodes MIN-MAX` the seed chooses the count. With 500 nodes or more, simulates a fault-free farm of
 * `--height` levels.
 */
import { parseOrExit } from '../support/parse-or-exit.ts'
import { DiskSimulation } from './disks/disk-simulation.ts'
import { HOLDERS } from './disks/sim-disks.ts'
import { runFarm } from './tree/farm.ts'
import { SHAPES } from './tree/topology.ts'
import { BrokenInvariant, TreeSimulation, type Mood } from './tree/tree-simulation.ts'

/** With `any`, the seed chooses the shape. */
const CHOICES = ['any', ...SHAPES] as const
const MOODS: readonly Mood[] = ['none', 'gentle', 'rough']
const FARM_NODES_MIN = 500
const TRACE_SHOWN = 40
const USAGE = `usage: npm run sim -- --seeds N [--seed S] [--nodes N|MIN-MAX] [--keep-going] [--shape ${CHOICES.join('|')}] [--mood ${MOODS.join('|')}] [--hasty] [--losses] [--verify] [--parts] [--direct] [--nix] [--disks [--without ${HOLDERS.join('|')}]] [--explain] [--restores] [--failovers] [--lending] [--height N] [--jobs N] [--trace]\n`

const { values } = parseOrExit(USAGE, {
  options: {
    seeds: { type: 'string', default: '1000' },
    seed: { type: 'string', default: '1' },
    nodes: { type: 'string', default: '6' },
    shape: { type: 'string', default: 'any' },
    mood: { type: 'string' },
    height: { type: 'string', default: '3' },
    jobs: { type: 'string', default: '20000' },
    hasty: { type: 'boolean', default: false },
    losses: { type: 'boolean', default: false },
    verify: { type: 'boolean', default: false },
    parts: { type: 'boolean', default: false },
    direct: { type: 'boolean', default: false },
    nix: { type: 'boolean', default: false },
    disks: { type: 'boolean', default: false },
    without: { type: 'string' },
    explain: { type: 'boolean', default: false },
    restores: { type: 'boolean', default: false },
    failovers: { type: 'boolean', default: false },
    lending: { type: 'boolean', default: false },
    'keep-going': { type: 'boolean', default: false },
    trace: { type: 'boolean', default: false },
  },
})

const [seeds = 0, seed = 0, height = 0, jobs = 0, nodesMin = 0, nodesMax = nodesMin] = [
  values.seeds,
  values.seed,
  values.height,
  values.jobs,
  ...values.nodes.split('-'),
].map(Number)
const shape = CHOICES.find((known) => known === values.shape)
const without = HOLDERS.find((known) => known === values.without)
const explainsEvery = values.explain ? 10 : undefined
const mood = MOODS.find((known) => known === values.mood)
const areCounts = [seeds, seed, nodesMin, nodesMax - nodesMin + 1, height, jobs].every(
  (count) => Number.isSafeInteger(count) && count >= 1,
)
if (!areCounts || shape === undefined || mood !== values.mood || without !== values.without) {
  process.stderr.write(USAGE)
  process.exit(2)
}

const nodeCountOf = (number: number): number => nodesMin + (number % (nodesMax - nodesMin + 1))
const totals: Record<string, number> = {}

function add(report: object): void {
  for (const [name, value] of Object.entries(report)) {
    if (typeof value === 'number') totals[name] = (totals[name] ?? 0) + value
    else if (typeof value === 'object' && value !== null) add(value)
  }
}

/** Runs the selected simulations for one seed. */
async function run(number: number, onTrace: (line: string) => void): Promise<void> {
  const nodes = nodeCountOf(number)
  if (values.disks) {
    add(
      await new DiskSimulation({
        seed: number,
        workerCount: nodes,
        without,
        explainsEvery,
        onTrace,
      }).run(),
    )
    return
  }
  if (nodes >= FARM_NODES_MIN) {
    add(runFarm({ seed: number, nodeCount: nodes, height, jobCount: jobs }))
    return
  }
  add(
    new TreeSimulation({
      seed: number,
      workerCount: nodes,
      shape: shape === 'any' ? undefined : shape,
      mood,
      isHasty: values.hasty,
      hasLosses: values.losses,
      isCompared: values.verify,
      isInParts: values.parts,
      isDirect: values.direct,
      isNix: values.nix,
      hasRestores: values.restores,
      hasFailovers: values.failovers,
      hasLending: values.lending,
      explainsEvery,
      onTrace,
    }).run(),
  )
}

const startedAtMs = performance.now()
const runs = nodesMin >= FARM_NODES_MIN ? 1 : seeds
const failed: number[] = []
for (let number = seed; number < seed + runs; number += 1) {
  const tail: string[] = []
  try {
    await run(number, (line) => {
      if (values.trace) process.stdout.write(`${line}\n`)
      else if (tail.push(line) > 2 * TRACE_SHOWN) tail.splice(0, TRACE_SHOWN)
    })
  } catch (error) {
    const message =
      error instanceof BrokenInvariant
        ? error.message
        : `seed ${number}: ${error instanceof Error ? error.stack : String(error)}`
    const chosen = `${mood ? ` --mood ${mood}` : ''}${without ? ` --without ${without}` : ''}`
    const flags = (
      [
        'hasty',
        'losses',
        'verify',
        'parts',
        'direct',
        'nix',
        'disks',
        'explain',
        'restores',
        'failovers',
        'lending',
      ] as const
    )
      .map((name) => (values[name] ? ` --${name}` : ''))
      .join('')
    if (!values['keep-going']) process.stderr.write(`${tail.slice(-TRACE_SHOWN).join('\n')}\n`)
    process.stderr.write(
      `${message}\nagain: npm run sim -- --seeds 1 --seed ${number} --nodes ${nodeCountOf(number)} --shape ${shape}${chosen}${flags} --trace\n`,
    )
    if (!values['keep-going']) process.exit(1)
    failed.push(number)
  }
}
const seconds = (performance.now() - startedAtMs) / 1000
const verdict =
  failed.length === 0 ? 'all invariants hold' : `${failed.length} failed (${failed.join(', ')})`
process.exitCode = failed.length === 0 ? 0 : 1
process.stdout.write(
  `seeds ${seed} to ${seed + runs - 1} with ${values.nodes} nodes: ${verdict}, ${seconds.toFixed(1)} s\n`,
)
process.stdout.write(
  `${Object.entries(totals)
    .map(([name, value]) => `${name} ${value}`)
    .join(', ')}\n`,
)
process.stdout.write(
  `${JSON.stringify({ seeds: runs, seed, nodes: nodesMax, shape, seconds: Number(seconds.toFixed(1)), cpuSeconds: Math.round(process.cpuUsage().user / 1e6), rssBytes: process.memoryUsage().rss, ...totals })}\n`,
)
