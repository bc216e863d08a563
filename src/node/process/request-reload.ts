/** `mesh-node reload`: sends SIGHUP to the daemon that holds a data directory. */
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import { NODE_FILE, DaemonInfoFile } from '../../wire/machines/node-file.ts'
import { findLockHolder } from './node-directory.ts'
import { readReloadOutcome } from './reload-outcome.ts'

/** Timeout for the daemon to report the outcome of the reload. */
const OUTCOME_MS = 30_000
const LOOK_MS = 20

/**
 * Triggers a reload and returns a message for the user. Throws MESH0101 if no daemon is running, MESH0102 if it belongs
 * to another user, and MESH0104 if it rejects the configuration.
 */
export async function requestReload(clock: Clock, data: string): Promise<string> {
  const holder = await findLockHolder(data)
  const file = await readNodeFile(data)
  // Check both: the lock file guards against PID reuse, and node.json exists only once the daemon is ready.
  if (holder === undefined || file === undefined || file.pid !== holder)
    throw new MeshError('MESH0101', `no daemon runs with the data directory ${data}`, {
      hints: ['name another one: --data DIR'],
    })
  const before = readReloadOutcome(data, holder)
  try {
    process.kill(holder, 'SIGHUP')
  } catch (error) {
    if (!hasCode(error, 'EPERM')) throw error
    throw new MeshError('MESH0102', `the daemon with pid ${holder} is another user's`, {
      cause: error,
    })
  }
  const who = `${file.name} (pid ${holder})`
  const untilMs = clock.nowMs() + (before === undefined ? 0 : OUTCOME_MS)
  using _ = keepAlive()
  while (clock.nowMs() < untilMs) {
    await sleep(clock, LOOK_MS)
    const outcome = readReloadOutcome(data, holder)
    if (outcome === undefined || outcome.count === before?.count) continue
    const { problems, later } = outcome
    if (problems.length > 0)
      throw new MeshError('MESH0104', `${who} has changed nothing: ${problems.join('\n')}`, {
        hints: ['correct it, then: mesh-node reload'],
      })
    const waiting = later.length === 0 ? '' : `; these wait for its next start: ${later.join(', ')}`
    return `${who} has reloaded its configuration and probed its machine again${waiting}\n`
  }
  return `${who} is reloading its configuration and probing its machine again; its log says what changed\n`
}

async function readNodeFile(data: string): Promise<DaemonInfoFile | undefined> {
  try {
    return DaemonInfoFile.parse(JSON.parse(await readFile(join(data, NODE_FILE), 'utf8')))
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR')) return undefined
    throw error
  }
}
