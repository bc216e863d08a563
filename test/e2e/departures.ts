/** Stops nodes in order, and reads their reports. */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { NodeRemovalCheck } from '../../src/wire/caches/hand-over.ts'
import { until, type Daemon, type Desk } from './meshes.ts'

/** Sends SIGTERM, deletes the data directory after the exit, and returns the last log line of the hand-over. */
export async function retire({ name, pid, directory }: Daemon): Promise<string> {
  process.kill(pid, 'SIGTERM')
  await until(`${name} to exit`, async () => !existsSync(`/proc/${pid}`) || undefined)
  rmSync(directory, { recursive: true })
  const lines = readFileSync(`${directory}.log`, 'utf8').split('\n')
  return lines.findLast((line) => line.includes('"component":"hand-over"')) ?? ''
}

export async function retireSafely(daemon: Daemon): Promise<void> {
  assert.match(await retire(daemon), /hand-over finished/)
}

export async function checked(desk: Desk, ...args: readonly string[]): Promise<NodeRemovalCheck> {
  const { code, stdout, stderr } = await desk.mesh('nodes', 'check', '--json', ...args)
  assert(code === 0 || code === 1, stdout + stderr)
  const check = NodeRemovalCheck.parse(JSON.parse(stdout))
  assert.equal(code, check.isSafe ? 0 : 1)
  return check
}
