/**
 * The root's cost of a direct job, with machines of 32 CPUs and jobs of 2 s, in simulated time. Scheduler, driver, journal,
 * action cache, event streams and the encoding of messages are real. Connections, the signatures of calls, the blob index
 * and the replication of the cache are left out, so a daemon needs more.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { openCacheIndex } from '../../src/node/caches/cache-index.ts'
import { openJournal } from '../../src/node/coordinator/journal/journal.ts'
import { schedulerTotals } from '../../src/scheduler/explain/views.ts'
import { SimClock } from '../../test/sim/sim-clock.ts'
import { newSigner } from './farm/pulling-nodes.ts'
import { Build, CPUS, JOB_MS, SlotFarm, SlotWorker } from './farm/slot-farm.ts'
import { breathe, figure, sized, type Figures, type Subject } from '../subject.ts'
import { loneDriver } from './lone-driver.ts'

/** Machines, and the simulated time that is measured. */
const SIZES = [
  [100, 8_000],
  [1_000, 2_000],
] as const
const MACHINES_PER_BUILD = 10
/** Events within this time share a write of the journal. */
const STEP_MS = 10

function heapBytes(): number {
  setFlagsFromString('--expose-gc')
  runInNewContext('gc()')
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

/** Runs the farm for this simulated time, and returns the root's CPU time. */
async function pass(farm: SlotFarm, ms: number): Promise<{ allMs: number; threadMs: number }> {
  const { clock, calls, driver } = farm
  const [all, thread] = [process.cpuUsage(), process.threadCpuUsage()]
  farm.othersMs = 0
  for (let left = ms; left > 0; left -= STEP_MS) {
    const untilMs = clock.nowMs() + STEP_MS
    while (clock.step(untilMs));
    await Promise.all(calls.splice(0))
    await breathe()
    await driver.synced()
  }
  const own = ({ user, system }: NodeJS.CpuUsage): number => (user + system) / 1_000 - farm.othersMs
  return { allMs: own(process.cpuUsage(all)), threadMs: own(process.threadCpuUsage(thread)) }
}

async function measure(data: string, machines: number, ms: number): Promise<Figures> {
  const log = pino({ level: 'silent' })
  const signer = newSigner()
  const clock = new SimClock()
  await using journal = await openJournal({ directory: join(data, 'journal') })
  await using index = await openCacheIndex({ clock: systemClock(), log, signer }, { data })
  const driver = loneDriver({
    clock,
    log,
    journal,
    signer,
    actions: index.actions,
  })
  await driver.start()
  const farm = new SlotFarm(driver, clock)
  for (let at = 0; at < machines; at += 1) new SlotWorker(farm).start(`w${at}`, at / machines)
  for (let at = 0; at < machines / MACHINES_PER_BUILD; at += 1)
    clock.setTimer((at * 37) % 100, () =>
      new Build(farm, `user${at}`, MACHINES_PER_BUILD * CPUS).run(),
    )
  const ramp = await pass(farm, JOB_MS)
  await pass(farm, JOB_MS + 200)
  const builtCount = (): number => driver.jobMetrics.jobs.get('built') ?? 0
  const before = { jobs: builtCount(), facts: journal.length, bytes: heapBytes() }
  const { allMs, threadMs } = await pass(farm, ms)
  const jobs = builtCount() - before.jobs
  const { busy } = schedulerTotals(driver.scheduler).cpus
  const keptBytes = heapBytes() - before.bytes
  await driver.stop()
  const name = `${machines} machines`
  return {
    [`${name}, slots`]: figure(busy, 'CPUs'),
    [`${name}, jobs in simulated time`]: figure((1_000 * jobs) / ms, '/s'),
    [`${name}, CPU time for a job`]: figure(allMs / jobs, 'ms'),
    [`${name}, main thread for a job`]: figure(threadMs / jobs, 'ms'),
    [`${name}, main thread for a new slot and its first job's start`]: figure(
      ramp.threadMs / busy,
      'ms',
    ),
    [`${name}, load of the main thread`]: figure((100 * threadMs) / ms, '%'),
    [`${name}, journal records for a job`]: figure(
      (journal.length - before.facts) / jobs,
      'records',
    ),
    [`${name}, memory kept for a job`]: figure(keptBytes / jobs / 1_024, 'KiB'),
  }
}

export const subject: Subject = {
  name: 'slots',
  async run({ signal }) {
    const figures = {}
    for (const [machines, ms] of sized<readonly (readonly [number, number])[]>(SIZES, [
      [MACHINES_PER_BUILD, 2_000],
    ])) {
      signal.throwIfAborted()
      const data = await mkdtemp(join(tmpdir(), 'mesh-bench-'))
      try {
        Object.assign(figures, await measure(data, machines, ms))
      } finally {
        await rm(data, { recursive: true, force: true })
      }
    }
    return figures
  },
}
