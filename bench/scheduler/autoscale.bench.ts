/**
 * Measures energy saved and wait time added by putting 50 idle machines to sleep over a week of builds. Compares with
 * always-on machines and with HTCondor's rooster. Runs the production scheduler in virtual time.
 */
import { Dice } from '../../test/sim/dice.ts'
import { exponential, independentTasks, submitAt } from './farm/job-stream.ts'
import type { MeshFarm } from './farm/mesh-farm.ts'
import type { Machine } from './farm/site.ts'
import { SleepingFarm, type Rule } from './farm/sleeping-farm.ts'
import { lognormal } from './farm/task-graph.ts'
import {
  breathe,
  compared,
  figure,
  quantile,
  sized,
  type Context,
  type Subject,
} from '../subject.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS
const MACHINES: readonly Machine[] = Array.from({ length: sized(50, 5) }, (_, at) => ({
  cpus: [8, 8, 16, 16, 32][at % 5] ?? 8,
  speed: [1, 1.2, 1, 1.5, 1.3][at % 5] ?? 1,
}))
const DAYS = sized(7, 1)
const SEED = 1

/** Mean number of builds in each hour of a weekday. */
const BY_HOUR = [1, 1, 1, 1, 1, 1, 2, 5, 12, 20, 24, 20, 12, 18, 24, 24, 20, 12, 6, 4, 3, 2, 2, 1]
const WEEKEND = 0.1
const NIGHTLY_HOUR = 2
const NIGHTLY_JOBS = sized(600, 5)

interface Week {
  readonly kwh: number
  readonly waitsMs: readonly number[]
  /** Power switches per machine and day. */
  readonly switches: number
}

async function live(rule: Rule, signal: AbortSignal): Promise<Week> {
  const sleeping = new SleepingFarm(MACHINES, rule)
  const waitsMs: number[] = []
  sleeping.farm.onStart = ({ waitMs }) => waitsMs.push(waitMs)
  for (let day = 0; day < DAYS; day += 1) submitDay(sleeping.farm, day)
  await sleeping.live(sized(DAYS * DAY_MS, 3 * HOUR_MS), async () => {
    await breathe()
    signal.throwIfAborted()
  })
  const switches = sleeping.switched.length / MACHINES.length / DAYS
  return { kwh: sleeping.kwh, waitsMs, switches }
}

/** Submits one day's builds, which are identical for every rule. */
function submitDay(farm: MeshFarm, day: number): void {
  const dice = new Dice(SEED + day)
  const dayMs = farm.clock.nowMs() + day * DAY_MS
  const share = day % 7 >= 5 ? WEEKEND : 1
  for (const [hour, mean] of BY_HOUR.entries())
    for (
      let atMs = exponential(dice, HOUR_MS / (mean * share));
      atMs < HOUR_MS;
      atMs += exponential(dice, HOUR_MS / (mean * share))
    )
      submit(farm, dice, dayMs + hour * HOUR_MS + atMs, Math.round(lognormal(dice, 20, 1)))
  submit(farm, dice, dayMs + NIGHTLY_HOUR * HOUR_MS, NIGHTLY_JOBS)
}

function submit(farm: MeshFarm, dice: Dice, atMs: number, count: number): void {
  const durations = Array.from({ length: Math.max(1, count) }, () =>
    lognormal(dice, 3 * MINUTE_MS, 1),
  )
  const cpus = dice.pick([1, 1, 2, 4])
  const user = `user-${dice.between(1, 40)}/local`
  const salt = `build at ${Math.round(atMs)}`
  submitAt(farm, Math.round(atMs), independentTasks(`unit-${cpus}`, durations, cpus), {
    user,
    salt,
  })
}

async function run({ signal, log }: Context): ReturnType<Subject['run']> {
  const week = async (rule: Rule): Promise<Week> => {
    log(`a week with the rule "${rule}"`)
    return await live(rule, signal)
  }
  const [on, rooster, mesh] = [await week('on'), await week('rooster'), await week('mesh')]
  const mean = ({ waitsMs }: Week): number =>
    waitsMs.reduce((sum, wait) => sum + wait, 0) / Math.max(1, waitsMs.length) / 1_000
  const late = ({ waitsMs }: Week): number => quantile(waitsMs, 0.95) / 1_000
  return {
    'energy; peer: always on': compared(mesh.kwh, 'kWh', on.kwh),
    'energy; peer: rooster': compared(mesh.kwh, 'kWh', rooster.kwh),
    'mean wait of a job; peer: always on': compared(mean(mesh), 's', mean(on)),
    'mean wait of a job; peer: rooster': compared(mean(mesh), 's', mean(rooster)),
    'wait, 95th percentile; peer: rooster': compared(late(mesh), 's', late(rooster)),
    'times a machine is switched a day; peer: rooster': compared(
      mesh.switches,
      '',
      rooster.switches,
    ),
    jobs: figure(mesh.waitsMs.length, ''),
  }
}

export const subject: Subject = { name: 'autoscale', run }
