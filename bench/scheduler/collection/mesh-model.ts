/**
 * The production scheduler with simulated workers. These choose job counts, pause compilers and report their loads with
 * the production code. CPUs are divided as cgroups do, and the largest build is killed when memory runs out.
 */
import type { Derivation } from '../../../src/wire/jobs/derivation.ts'
import {
  MEMORY_FILL,
  planCompilers,
  type PlannedBuild,
} from '../../../src/worker/throttle/compiler-plan.ts'
import {
  buildLoadOf,
  jobCountOf,
  parallelMeasurementsOf,
  type JobCount,
} from '../../../src/worker/throttle/job-count.ts'
import { BuildLoadMeter, type MeasuredLoad } from '../../../src/worker/throttle/load-meter.ts'
import { WorkerLoadReporter } from '../../../src/worker/throttle/load-reporter.ts'
import type { Grant } from '../../../src/scheduler/state/events.ts'
import type { RequestUtilization } from '../../../src/wire/api/utilization.ts'
import { wholePackage } from '../../../test/scheduler/samples.ts'
import { World, type Told, type WorldNode } from '../../../test/scheduler/world.ts'
import type { Package, Worker } from './packages.ts'
import { divideByWeight, memoryOf, SimulatedBuild, STEP_MS } from './simulated-build.ts'

const WEEK_MS = 7 * 24 * 3_600_000

interface Run {
  readonly build: SimulatedBuild
  readonly meter: BuildLoadMeter
  readonly lease: { readonly memoryBytes: number }
  readonly jobCount: JobCount
  readonly fixedJobs: number
  readonly hasJobserver: false
  load: MeasuredLoad | undefined
}

export interface Rebuild {
  readonly ms: number
  readonly outOfMemoryCount: number
  /** The most compilers that ran on a worker, divided by its CPUs plus its builds. */
  readonly compilersShare: number
  readonly utilization: RequestUtilization | undefined
}

export class MeshModel {
  readonly world = new World()
  readonly #workers: SimulatedWorker[]

  constructor(workers: readonly Worker[]) {
    this.#workers = workers.map(
      (worker, at) => new SimulatedWorker(this.world.node(`w${at}`, worker)),
    )
  }

  rebuild(name: string, packages: readonly Package[]): Rebuild {
    const { world } = this
    const byName = new Map(packages.map((each) => [each.name, each]))
    const taken = new Set(packages.flatMap(({ after }) => after))
    const wanted = packages.filter((_, at) => !taken.has(at)).map((each) => each.name)
    const derivations = packages.map((each) => derivationOf(each, packages))
    const beganAtMs = world.nowMs
    const request = world.submit(name, derivations, {
      wanted,
      waitLimitMs: WEEK_MS,
      takesCopy: true,
    })
    let [outOfMemoryCount, compilersShare] = [0, 0]
    while (request.unsettledCount > 0) {
      if (world.nowMs - beganAtMs > WEEK_MS) throw new Error(`${name} does not succeed`)
      world.pass(STEP_MS)
      for (const worker of this.#workers) {
        const seen = worker.step(byName)
        outOfMemoryCount += seen.killedCount
        compilersShare = Math.max(compilersShare, seen.compilersShare)
      }
    }
    if (request.failedCount > 0) throw new Error(`a package of ${name} has failed`)
    while (world.copies.length > 0) world.copied()
    return {
      ms: world.nowMs - beganAtMs,
      outOfMemoryCount,
      compilersShare,
      utilization: request.utilization,
    }
  }
}

function derivationOf({ name, after }: Package, packages: readonly Package[]): Derivation {
  const inputs = after.map((before, at): [string, Derivation['inputs'][string]] => [
    `in${at}`,
    { kind: 'output', derivation: packages[before]?.name ?? '', output: 'out' },
  ])
  return { ...wholePackage(name), inputs: Object.fromEntries(inputs) }
}

class SimulatedWorker {
  readonly #node: WorldNode
  readonly #runs = new Map<string, Run>()
  readonly #loads = new WorkerLoadReporter()

  constructor(node: WorldNode) {
    this.#node = node
    this.#loads.setCapacity(node.capacity)
  }

  step(packages: ReadonlyMap<string, Package>): { killedCount: number; compilersShare: number } {
    const node = this.#node
    const { cpus, memoryBytes } = node.capacity
    node.take()
    for (const id of this.#runs.keys()) if (!node.running.has(id)) this.#runs.delete(id)
    for (const [id, grant] of node.running)
      if (!this.#runs.has(id)) this.#start(id, grant, packages)
    const runs = [...this.#runs]
    const builds = runs.map(([id, { build }]) => plannedOf(build, node.allotments.get(id) ?? 1))
    const freeBytes = builds.reduce(
      (left, build) => left - build.memoryBytes,
      memoryBytes * MEMORY_FILL,
    )
    const plans = planCompilers({ cpus, freeBytes }, builds)
    const parts = builds.map(({ allotted, otherCpus }, at) => ({
      weight: allotted,
      demand: otherCpus + (plans[at]?.runningCount ?? 0),
    }))
    const shares = divideByWeight(cpus, parts)
    for (const [at, [id, run]] of runs.entries()) {
      const [build, plan, width] = [builds[at], plans[at], run.build.processes.length]
      run.build.step(parts[at]?.demand ?? 0, shares[at] ?? 0)
      if (build === undefined || plan === undefined) continue
      run.load =
        run.meter.add({ build, plan, width, cpuMs: run.build.cpuMs }, node.world.nowMs) ?? run.load
      if (run.load !== undefined) node.loads.set(id, buildLoadOf(run.load, run))
    }
    for (const [id, run] of runs)
      if (run.build.isDone) node.build(id, undefined, this.#end(id, run))
    node.load = this.#loads.of(this.#runs.values())
    const runningCount = plans.reduce((sum, plan) => sum + plan.runningCount, 0)
    return { killedCount: this.#killLargest(), compilersShare: runningCount / (cpus + runs.length) }
  }

  #start(id: string, { name, jobs: counts }: Grant, packages: ReadonlyMap<string, Package>): void {
    const [node, each] = [this.#node, packages.get(name)]
    if (each === undefined || counts === undefined) throw new Error(`${name} is no package`)
    const jobCount = jobCountOf(counts, node.capacity)
    this.#runs.set(id, {
      build: new SimulatedBuild(each, jobCount.most),
      meter: new BuildLoadMeter(node.world.nowMs - STEP_MS),
      lease: { memoryBytes: node.running.get(id)?.attempt.memoryBytes ?? 0 },
      jobCount,
      fixedJobs: jobCount.most,
      hasJobserver: false,
      load: undefined,
    })
  }

  #end(id: string, run: Run): Told {
    const { wallMs, cpuMs, peakBytes } = run.build
    this.#runs.delete(id)
    this.#node.loads.delete(id)
    this.#node.load = this.#loads.of(this.#runs.values())
    return {
      usage: { wallMs, cpuMs: Math.round(cpuMs), maxRssBytes: 0 },
      phases: { build: wallMs },
      measured: {
        memoryBytes: Math.round(peakBytes),
        memoryFrom: 'cgroup',
        diskBytes: 0,
        ...parallelMeasurementsOf(run.meter.total, run),
      },
    }
  }

  /** Returns the number of builds that were killed. */
  #killLargest(): number {
    const sizes = [...this.#runs].map(([id, run]) => ({ id, run, bytes: run.build.memoryBytes }))
    if (sizes.reduce((sum, { bytes }) => sum + bytes, 0) <= this.#node.capacity.memoryBytes)
      return 0
    const { id, run } = sizes.reduce((a, b) => (b.bytes > a.bytes ? b : a))
    const outcome = {
      kind: 'failed',
      code: 'MESH0404',
      message: 'killed',
      exitCode: 137,
      log: null,
      logTail: '',
    } as const
    this.#node.finish(outcome, id, this.#end(id, run))
    return 1
  }
}

function plannedOf(build: SimulatedBuild, allotted: number): PlannedBuild {
  const compilers = build.processes.filter(({ isCompiler }) => isCompiler)
  return {
    allotted,
    isHard: false,
    memoryLimitBytes: undefined,
    otherCpus: build.processes.length - compilers.length,
    memoryBytes: build.memoryBytes,
    compilerBytes: build.compilerBytes,
    compilers: compilers.map((process) => ({
      cpus: 1,
      memoryBytes: memoryOf(process),
    })),
  }
}
