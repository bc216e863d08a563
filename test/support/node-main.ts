/** The entry point of a daemon that a test starts as a process. It is `mesh-node` with the clock of its mesh. */
import assert from 'node:assert/strict'
import { runMain } from '../../src/node/run-main.ts'
import { CLOCK_ENV } from './clock/clock-file.ts'
import { MeshClock } from './clock/mesh-clock.ts'

runMain({
  clock: new MeshClock(process.env[CLOCK_ENV] ?? assert.fail(`${CLOCK_ENV} is not set`)),
  loadDaemon: () => import('../../src/node/daemon.ts'),
})
