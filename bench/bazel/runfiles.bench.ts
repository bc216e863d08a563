/**
 * Measures what the daemons spend on tests that each have one file of their own and the same `node_modules`, below the
 * name of their target. `BENCH_CASES` selects `200 files`, `20,000 files` or `200,000 files`.
 */
import { openCluster } from '../../scripts/cluster.ts'
import { startSmallMesh } from '../../scripts/small-mesh.ts'
import { invocationHeaders, RemoteClient } from '../../test/gateway/reapi/remote-client.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import {
  cpuSecondsBelow,
  ownCpuSeconds,
  peakResidentBytes,
  residentBytes,
} from '../support/processes.ts'
import { RunfilesClient } from './runfiles-client.ts'
import {
  compared,
  figure,
  isChosen,
  sized,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'

const FILE_COUNTS = sized([200, 20_000, 200_000], [200])
const WARM_ACTIONS = sized(10, 1)
const MIB = 2 ** 20

/** Includes the daemon's helpers, sandboxes and commands. */
function cpuMsOf(pid: number): number {
  const { living, ended } = cpuSecondsBelow(pid)
  return 1000 * (ownCpuSeconds(pid) + living + ended)
}

async function measure(
  name: string,
  fileCount: number,
  { signal, log }: Context,
): Promise<Figures> {
  await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
  const { dev, root, workers } = await startSmallMesh(cluster, { workerCount: 1 })
  const daemons = [
    { who: 'the entry node', pid: dev.pid },
    ...workers.map(({ pid }) => ({ who: 'the worker', pid })),
    { who: 'the root', pid: root.pid },
  ]
  await using client = new RemoteClient(dev.file.http ?? '', invocationHeaders('runfiles'))
  const tests = new RunfilesClient(client, fileCount)
  await client.run('true')
  const figures: Record<string, Figure> = {}
  const record = async (what: string, count: number, work: () => Promise<void>): Promise<void> => {
    log(`${name}, ${what}`)
    const before = daemons.map((daemon) => ({ ...daemon, cpuMs: cpuMsOf(daemon.pid) }))
    const startMs = performance.now()
    for (let done = 0; done < count && !signal.aborted; done++) await work()
    figures[`${name}, ${what}: elapsed`] = figure((performance.now() - startMs) / count, 'ms')
    for (const { who, pid, cpuMs } of before)
      figures[`${name}, ${what}: CPU time of ${who}`] = figure((cpuMsOf(pid) - cpuMs) / count, 'ms')
  }
  await record('first use', 1, () => tests.run())
  await record('second target', 1, () => tests.run())
  await record('warm action', WARM_ACTIONS, () => tests.run())
  await record('lookup of all inputs', 3, () => tests.lookUpAll())
  signal.throwIfAborted()
  for (const { who, pid } of daemons) {
    figures[`${name}: peak memory of ${who}`] = figure(peakResidentBytes(pid) / MIB, 'MiB')
    figures[`${name}: final memory of ${who}, with helpers`] = figure(
      residentBytes(pid) / MIB,
      'MiB',
    )
  }
  return figures
}

export const subject: Subject = {
  name: 'runfiles',
  async run(context) {
    const figures: Record<string, Figure> = {}
    for (const count of FILE_COUNTS) {
      const name = `${count.toLocaleString('en-US')} files`
      if (isChosen(name)) Object.assign(figures, await measure(name, count, context))
    }
    const warm = 'warm action: CPU time of the worker'
    const [small, large] = [figures[`200 files, ${warm}`], figures[`20,000 files, ${warm}`]]
    if (small !== undefined && large !== undefined)
      figures[`20,000 files, ${warm} (peer: 200 files)`] = compared(large.value, 'ms', small.value)
    return figures
  },
}
