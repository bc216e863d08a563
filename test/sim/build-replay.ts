/** Replays a recorded build through the client's scheduler on a virtual clock. The root and the workers are simulated. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import * as z from 'zod'
import { CompileTimeEstimator } from '../../src/compile/build/compile-times.ts'
import { jobCountFor } from '../../src/compile/build/job-count.ts'
import {
  CompileScheduler,
  type ScheduledCompile,
  type ScheduledTest,
} from '../../src/jobs/compile-scheduler.ts'
import type { JobRecord, JobRun } from '../../src/jobs/job-table.ts'
import { ShortTestLane } from '../../src/jobs/short-tests.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { slotKindOf } from '../../src/wire/jobs/derivation-fields.ts'
import { derivation } from '../scheduler/samples.ts'
import { SimClock } from './sim-clock.ts'

/** The size of each source and the CPU time of its compile, in the order of their starts. A stage waits for all earlier ones. */
const Recording = z.array(z.array(z.tuple([z.int(), z.number()])))
export type Recording = z.infer<typeof Recording>

export const RECORDINGS_FILE = new URL('recorded-builds.json', import.meta.url)
export const readRecordings = (): Record<string, Recording> =>
  z.record(z.string(), Recording).parse(JSON.parse(readFileSync(RECORDINGS_FILE, 'utf8')))

const ROUND_TRIP_MS = 2
/** The sandbox and the transfers of a job. */
const JOB_MS = 20
const TICK_MS = 100
const CPUS_PER_WORKER = 8
const [SESSION, REQUEST] = ['s-0123456789abcdef', 'r-replay']
const COMPILER = sha256('the check of the compiler')
/** All tests have one program, and none has a recorded time. */
const TEST = { words: ['cases'] }

interface Farm {
  readonly meshCpus: number
  readonly localCpus: number
  /** Whether the laptop has built the project before, and so knows the time of each compile. */
  readonly isKnown: boolean
  /** Set if the mesh lacks the compiler: the time from the first job until the workers have that. */
  readonly uploadMs?: number
  /** Set if the mesh answers nothing, and the build knows that. */
  readonly isSilent?: boolean
  /** Set if the recording is that of a suite of tests. */
  readonly areTests?: boolean
}

interface Compile extends ScheduledCompile {
  readonly name: string
  readonly ms: number
  readonly sourceBytes: number
  readonly times: { worker?: number | undefined }
  stop?: (() => void) | undefined
}

interface Test extends ScheduledTest {
  readonly compile: Compile
}

/** No schedule ends before the longest compile of each stage, or before all CPUs have done the stage's work. */
export const boundOf = (stages: Recording, { meshCpus, localCpus }: Farm): number =>
  stages.reduce((sum, stage) => {
    const times = stage.map(([, ms]) => ms)
    return sum + Math.max(...times, times.reduce((a, b) => a + b) / (meshCpus + localCpus))
  }, 0)

/** Returns the elapsed time, how often a compiler was started, and how many jobs were sent. */
export function replay(
  stages: Recording,
  farm: Farm,
): { readonly ms: number; readonly runCount: number; readonly sentCount: number } {
  const { meshCpus, localCpus, isKnown, uploadMs, isSilent = false, areTests = false } = farm
  const clock = new SimClock()
  const startMs = clock.nowMs()
  const scheduler = new CompileScheduler<Compile, Test>(startMs)
  const { slots, compilers } = scheduler
  compilers.lookedUp(COMPILER, uploadMs === undefined)
  let uploadedAtMs = uploadMs === undefined ? startMs : undefined
  const lane = new ShortTestLane(localCpus, [])
  const times = new CompileTimeEstimator({ get: () => undefined, set() {} })
  const shape = slotKindOf(derivation('any')) ?? assert.fail('the sample needs no slot')
  const pools = Array.from({ length: Math.ceil(meshCpus / CPUS_PER_WORKER) }, (_, at) => ({
    shape,
    peerId: `w${at}`,
    name: `w${at}`,
    record: '',
    slots: Array.from(
      { length: Math.min(CPUS_PER_WORKER, meshCpus - at * CPUS_PER_WORKER) },
      String,
    ),
  }))
  const workers = new Map(
    pools.map(({ name }) => [name, { busyCount: 0, queue: new Map<JobRun, () => void>() }]),
  )
  const left = stages.map((stage) => [...stage])
  const open = new Map<string, Compile>()
  let [runCount, sentCount, nameCount, localCount] = [0, 0, 0, 0]
  const after = (ms: number, event: () => void) =>
    clock.setTimer(ms, () => {
      event()
      advance()
    })
  const end = (compile: Compile, where: 'local' | 'worker') => {
    times.add(compile, where, compile.ms)
    if (areTests) lane.ended(TEST, compile.ms, where === 'local' ? where : 'remote')
    scheduler.remove(compile)
    open.delete(compile.name)
  }

  function runInSlot(record: JobRecord, run: JobRun) {
    const compile = open.get(record.name)
    const worker = workers.get(run.lane.pool.name)
    if (compile === undefined || worker === undefined) throw new Error(`${record.name} is unknown`)
    scheduler.jobMoved(compile, true, clock.nowMs())
    const sentMs = clock.nowMs()
    const start = () => {
      runCount += 1
      worker.busyCount += 1
      after(JOB_MS + compile.ms, () => {
        worker.busyCount -= 1
        const [next] = worker.queue
        if (next !== undefined && worker.queue.delete(next[0])) next[1]()
        const result = { name: record.name, cached: false, node: 'w', buildMs: compile.ms }
        const answer = { kind: 'built', result, allowsWithdrawal: true } as const
        after(ROUND_TRIP_MS, () => slots.answered(record, run, answer, clock.nowMs() - sentMs))
      })
    }
    if (worker.busyCount < run.lane.pool.slots.length) start()
    else worker.queue.set(run, start)
    runs.set(run, record)
  }
  const runs = new Map<JobRun, JobRecord>()

  function withdraw(run: JobRun) {
    const record = runs.get(run)
    if (record === undefined || workers.get(run.lane.pool.name)?.queue.delete(run) !== true) return
    after(ROUND_TRIP_MS, () => {
      slots.answered(record, run, { kind: 'bounced' })
      const compile = open.get(record.name)
      if (compile !== undefined) scheduler.jobMoved(compile, false, clock.nowMs())
    })
  }

  function startUpload(): number {
    compilers.submitted(COMPILER, clock.nowMs())
    after(uploadMs ?? 0, () => compilers.ran(COMPILER))
    return clock.nowMs() + (uploadMs ?? 0)
  }

  function send(compile: Compile) {
    sentCount += 1
    const job = {
      derivation: derivation(compile.name),
      title: '',
      signal: new AbortController().signal,
    }
    const record = slots.add({ ...job, costMs: () => compile.estimate().workerMs })
    compile.stop = () => slots.fail([record], undefined)
    slots.join(record, REQUEST, () => SESSION)
    const update = { session: SESSION, cleared: [compile.name], withheld: [], pools }
    if (isSilent) return
    uploadedAtMs ??= startUpload()
    after(Math.max(ROUND_TRIP_MS, uploadedAtMs - clock.nowMs()), () =>
      slots.update(REQUEST, update),
    )
  }

  function runHere(compile: Compile) {
    runCount += 1
    localCount += 1
    const timer = after(compile.ms, () => {
      localCount -= 1
      end(compile, 'local')
    })
    compile.stop = () => {
      localCount -= 1
      timer.cancel()
    }
  }

  /** Returns whether a test has left the queue. */
  function startTest(): boolean {
    const decision = scheduler.nextTest(clock.nowMs(), true)
    if (decision === undefined) return false
    const { compile } = decision.test
    if (decision.runsHere) {
      runCount += 1
      after(compile.ms, () => {
        lane.release()
        end(compile, 'local')
      })
    } else scheduler.add(compile, clock.nowMs())
    return true
  }

  function startCompiles() {
    if (left[0]?.length === 0 && open.size === 0) left.shift()
    for (const [sourceBytes, ms] of left[0]?.splice(
      0,
      jobCountFor(meshCpus, localCpus) - open.size,
    ) ?? []) {
      const compile: Compile = {
        name: `c${++nameCount}`,
        ms,
        sourceBytes,
        times: { worker: isKnown ? ms : undefined },
        estimate: () => times.of(compile),
      }
      open.set(compile.name, compile)
      const isShort =
        areTests && scheduler.addTest({ test: TEST, lane, compile }, clock.nowMs(), farm)
      if (!isShort) scheduler.add(compile, clock.nowMs())
    }
  }

  function advance() {
    for (let isBusy = true; isBusy;) {
      const effects = slots.takeEffects()
      for (const effect of effects)
        if (effect.kind === 'run') runInSlot(effect.record, effect.run)
        else if (effect.kind === 'withdraw' || effect.kind === 'stop') withdraw(effect.run)
        else if (effect.kind === 'resolve') {
          const compile = open.get(effect.record.name)
          if (compile !== undefined) end(compile, 'worker')
        }
      startCompiles()
      while (startTest());
      const hasRoom = localCount < localCpus
      const decision = scheduler.next(clock.nowMs(), {
        isSilent,
        isCrowded: false,
        isResident: true,
        meshCpus,
        localCpus,
        overheadMs: JOB_MS + 2 * ROUND_TRIP_MS,
        hasRoom,
        hasIdleCpu: hasRoom,
        machine: 'laptop',
        isWorker: false,
        compileCount: open.size,
      })
      isBusy = effects.length > 0 || decision !== undefined
      if (decision === undefined) continue
      const { kind, compile } = decision
      if (kind === 'lookUp') {
        if (!isSilent) after(ROUND_TRIP_MS, () => scheduler.answered(compile, 'miss'))
      } else {
        compile.stop?.()
        if (kind === 'send') send(compile)
        else runHere(compile)
      }
    }
  }

  const tick = (): void => void after(TICK_MS, tick)
  tick()
  advance()
  while (left.length > 0) clock.step(Infinity)
  return { ms: clock.nowMs() - startMs, runCount, sentCount }
}
