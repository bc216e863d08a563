/** The entry point of a daemon that a test starts as a process: `mesh-node` with the test's clock and policy of lending. */
import { systemClock } from '../../src/base/clock.ts'
import { runMain } from '../../src/node/run-main.ts'
import { CLOCK_ENV } from './clock/clock-file.ts'
import { MeshClock } from './clock/mesh-clock.ts'
import { POLICIES, POLICY_ENV } from './lending-policies.ts'

const clockFile = process.env[CLOCK_ENV]
const lendingPolicy = new Map(Object.entries(POLICIES)).get(process.env[POLICY_ENV] ?? '')

runMain({
  clock: clockFile === undefined ? systemClock() : new MeshClock(clockFile),
  async loadDaemon() {
    const { startDaemon } = await import('../../src/node/daemon.ts')
    return { startDaemon: (deps, config) => startDaemon({ ...deps, lendingPolicy }, config) }
  },
})
