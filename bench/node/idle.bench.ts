/** Memory and CPU time of a node that has nothing to do: root, worker and store in one. */
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster } from '../../scripts/cluster.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { cpuSeconds, residentBytes, wakeUps } from '../support/processes.ts'
import { figure, sized, timed, type Subject } from '../subject.ts'

/** Time for cleanup after startup to finish. */
const SETTLE_MS = sized(45_000, 0)
const IDLE_MS = sized(30_000, 100)

export const subject: Subject = {
  name: 'idle',
  async run({ signal, log }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    let pid = 0
    const readyMs = await timed(async () => {
      pid = (await cluster.start({ name: 'alone', role: 'root,worker,store' })).pid
    })
    log(`waiting ${(SETTLE_MS + IDLE_MS) / 1000} s`)
    await delay(SETTLE_MS, undefined, { signal })
    const [seconds, woken] = [cpuSeconds([pid]), wakeUps(pid)]
    await delay(IDLE_MS, undefined, { signal })
    return {
      'from start to ready': figure(readyMs, 'ms'),
      'resident memory': figure(residentBytes(pid) / 2 ** 20, 'MiB'),
      'CPU while idle': figure(((cpuSeconds([pid]) - seconds) / (IDLE_MS / 1000)) * 100, '%'),
      'wake-ups while idle': figure((wakeUps(pid) - woken) / (IDLE_MS / 1000), '/s'),
    }
  },
}
