/** Ends a test process that stays alive after its last test, such as one whose timed-out test has left a child. */
import { after } from 'node:test'
import { signalTree } from '../../src/proc/signal-processes.ts'

const LINGER_MS_MAX = 120_000

/** Call this after all tests are defined. */
export function failIfLingering(lingerMsMax = LINGER_MS_MAX): void {
  after(() => void setTimeout(killTree, lingerMsMax).unref())
}

function killTree(): void {
  const resources = process.getActiveResourcesInfo().join(', ')
  console.error(`All tests have ended, but these keep their process alive: ${resources}`)
  signalTree(process.pid, 'SIGKILL', { isRootIncluded: false })
  process.exit(1)
}
