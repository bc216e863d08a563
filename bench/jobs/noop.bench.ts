/** Jobs per second end to end when the jobs do nothing, and how soon a job starts on an idle mesh. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { openCluster } from '../../scripts/cluster.ts'
import { startSmallMesh, submit } from '../../scripts/small-mesh.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { independentGraph } from './independent-graph.ts'
import { startDelayMs } from './start-delay.ts'
import { figure, quantile, sized, timed, type Subject } from '../subject.ts'

const JOBS = sized(1000, 2)
const SINGLE_SUBMITS = sized(100, 1)
const COMMAND = ': > "$out"'

export const subject: Subject = {
  name: 'noop',
  async run({ signal, log }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster)
    const file = join(cluster.directory, 'graph.json')
    await writeFile(file, independentGraph(JOBS, COMMAND, 'many'))
    const wallMs = await timed(() => submit(cluster, dev, file))
    log(`${JOBS} jobs in ${wallMs.toFixed()} ms`)

    const startMs: number[] = []
    for (let index = 0; index < SINGLE_SUBMITS; index++) {
      await writeFile(file, independentGraph(1, COMMAND, `single ${index}`))
      const { request } = await submit(cluster, dev, file)
      startMs.push(await startDelayMs(cluster, dev, request))
    }
    return {
      'jobs per second': figure(JOBS / (wallMs / 1000), '/s'),
      'from submit to start, p50': figure(quantile(startMs, 0.5), 'ms'),
      'from submit to start, p99': figure(quantile(startMs, 0.99), 'ms'),
    }
  },
}
