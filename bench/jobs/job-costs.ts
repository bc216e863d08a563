/** Measures the cost of a job on a root and two workers: CPU time by process, and median wall time by phase. */
import { z } from 'zod'
import { lastJson, openCluster, type Cluster } from '../../scripts/cluster.ts'
import { startSmallMesh, submit, type SmallMesh } from '../../scripts/small-mesh.ts'
import { JobView } from '../../src/wire/api/api.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { cpuSecondsBelow, ownCpuSeconds } from '../support/processes.ts'
import {
  compared,
  figure,
  median,
  sized,
  timedFromNow,
  type Context,
  type Figures,
} from '../subject.ts'
import { WarmClient } from '../support/warm-client.ts'

const ROUNDS = sized(4, 1)
const WARM_ROUNDS = sized(7, 1)
/** The second command starts the warm process, and it has loaded its code a few commands later. */
const WARMING_COMMANDS = sized(4, 1)

export interface Workload {
  readonly jobCount: number
  /** Writes an uncached graph into the directory, and returns its path. */
  readonly write: (directory: string, round: number) => Promise<string>
  /** Milliseconds of the same jobs without a mesh. */
  readonly bare?: (() => Promise<number>) | undefined
}

const PROCESSES = ['root', 'workers', 'executors', 'builds', 'entry', 'client'] as const
const OF_MESH = ['root', 'workers', 'executors'] as const
const STEPS = ['fetch', 'build', 'upload'] as const

/** Cumulative CPU seconds by process. */
type Spent = Readonly<Record<(typeof PROCESSES)[number], number>>

class Measurement {
  readonly #cluster: Cluster
  readonly #mesh: SmallMesh
  readonly cpuMs = new Map<string, number[]>()
  readonly stepMs = new Map<string, number[]>()
  readonly wallMs: number[] = []
  /** Durations of the requests, excluding client startup and exit. */
  readonly requestMs: number[] = []

  constructor(cluster: Cluster, mesh: SmallMesh) {
    this.#cluster = cluster
    this.#mesh = mesh
  }

  async round({ jobCount, write }: Workload, round: number): Promise<void> {
    const { dev } = this.#mesh
    const file = await write(this.#cluster.directory, round)
    const before = this.#spent()
    const submitting = submit(this.#cluster, dev, file)
    const wallMs = await timedFromNow(submitting)
    const { request, wallMs: requestMs } = await submitting
    const after = this.#spent()
    // The first round warms up the daemons' JIT.
    if (round === 0) return
    this.wallMs.push(wallMs)
    this.requestMs.push(requestMs)
    for (const name of PROCESSES)
      add(this.cpuMs, name, ((after[name] - before[name]) * 1000) / jobCount)
    const jobs = z
      .array(JobView)
      .parse(lastJson(await this.#cluster.mesh(dev, ['jobs', request, '--json'])))
    for (const { phases } of jobs.flatMap(({ attempts }) => attempts))
      for (const step of STEPS) add(this.stepMs, step, phases[step] ?? 0)
  }

  /** Returns the wall times of more rounds sent through a warm client, interleaved with bare runs. */
  async warmRounds(
    { write }: Workload,
    bare: () => Promise<number>,
  ): Promise<Record<'wallMs' | 'bareMs', number[]>> {
    using warm = new WarmClient(this.#cluster)
    const send = (file: string): Promise<number> =>
      timedFromNow(submit(this.#cluster, this.#mesh.dev, file, { env: warm.env }))
    const built = await write(this.#cluster.directory, ROUNDS)
    for (let count = 0; count < WARMING_COMMANDS; count += 1) await send(built)
    const wallMs: number[] = []
    const bareMs: number[] = []
    for (let round = ROUNDS + 1; round <= ROUNDS + WARM_ROUNDS; round += 1) {
      wallMs.push(await send(await write(this.#cluster.directory, round)))
      bareMs.push(await bare())
    }
    return { wallMs, bareMs }
  }

  #spent(): Spent {
    const { root, dev, workers } = this.#mesh
    const below = workers.map(({ pid }) => cpuSecondsBelow(pid))
    return {
      root: ownCpuSeconds(root.pid),
      workers: sum(workers.map(({ pid }) => ownCpuSeconds(pid))),
      executors: sum(below.map(({ living }) => living)),
      builds: sum(below.map(({ ended }) => ended)),
      entry: ownCpuSeconds(dev.pid),
      client: cpuSecondsBelow(process.pid).ended,
    }
  }
}

const sum = (values: readonly number[]): number => values.reduce((total, each) => total + each, 0)

function add(values: Map<string, number[]>, name: string, value: number): void {
  const known = values.get(name) ?? []
  known.push(value)
  values.set(name, known)
}

export async function jobCosts(workload: Workload, { signal, log }: Context): Promise<Figures> {
  const { jobCount } = workload
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const measured = new Measurement(cluster, await startSmallMesh(cluster))
  const bareMs: number[] = []
  for (let round = 0; round <= ROUNDS; round += 1) {
    await measured.round(workload, round)
    if (round === 0) continue
    if (workload.bare !== undefined) bareMs.push(await workload.bare())
    log(`round ${round} of ${ROUNDS}, ${jobCount} jobs each`)
  }
  const warm = workload.bare && (await measured.warmRounds(workload, workload.bare))
  const perSecond = (ms: readonly number[]): number => (jobCount * 1000) / median(ms)
  const { cpuMs, stepMs } = measured
  return {
    'jobs per second': figure(perSecond(measured.wallMs), '/s'),
    ...(warm === undefined
      ? {}
      : {
          'jobs per second (peer: the sandbox alone)': compared(
            perSecond(measured.wallMs),
            '/s',
            perSecond(bareMs),
          ),
          'jobs per second, one request of many (peer: the sandbox alone)': compared(
            perSecond(warm.wallMs),
            '/s',
            perSecond(warm.bareMs),
          ),
          'jobs per second, the request alone (peer: the sandbox alone)': compared(
            perSecond(measured.requestMs),
            '/s',
            perSecond(bareMs),
          ),
        }),
    'CPU time of a job, all': figure(sum([...cpuMs.values()].map(median)), 'ms'),
    // Excludes the builds themselves, the client and the entry node.
    'CPU time of a job, mesh': figure(
      sum(OF_MESH.map((name) => median(cpuMs.get(name) ?? []))),
      'ms',
    ),
    ...Object.fromEntries(
      PROCESSES.map((name) => [
        `CPU time of a job, ${name}`,
        figure(median(cpuMs.get(name) ?? []), 'ms'),
      ]),
    ),
    ...Object.fromEntries(
      STEPS.map((step) => [
        `wall time of a job, ${step}`,
        figure(median(stepMs.get(step) ?? []), 'ms'),
      ]),
    ),
  }
}
