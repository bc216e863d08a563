/** Ends a test process that stays alive after its last test, such as one whose timed-out test has left a child. */
import { after } from 'node:test'
import { hasCode } from '../../src/base/errors.ts'
import { descendantsOf } from '../../src/proc/process-tree.ts'

const LINGER_MS_MAX = 120_000

/** Call this after all tests are defined. */
export function failIfLingering(lingerMsMax = LINGER_MS_MAX): void {
  after(() => void setTimeout(killTree, lingerMsMax).unref())
}

function killTree(): void {
  const resources = process.getActiveResourcesInfo().join(', ')
  console.error(`All tests have ended, but these keep their process alive: ${resources}`)
  for (const pid of descendantsOf(process.pid))
    try {
      process.kill(pid, 'SIGKILL')
    } catch (error) {
      if (!hasCode(error, 'ESRCH')) throw error
    }
  process.exit(1)
}
