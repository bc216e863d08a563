/** Stopping whole trees of processes by signals. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { test } from 'node:test'
import { until } from '../../scripts/cluster.ts'
import { childrenOf } from '../../src/proc/process-tree.ts'
import { signalTree } from '../../src/proc/signal-processes.ts'

const SKIP = process.platform === 'linux' ? false : 'needs /proc of Linux'

/** Returns the process state from /proc, or '' if the process has exited. */
function stateOf(pid: number): string {
  if (!existsSync(`/proc/${pid}/stat`)) return ''
  const text = readFileSync(`/proc/${pid}/stat`, 'latin1')
  return text.slice(text.lastIndexOf(')') + 2)[0] ?? ''
}

/** How many processes of the session have become `sleep`. */
function sleepsOf(session: number): number {
  const stats = readdirSync('/proc').flatMap((pid) => {
    try {
      return /^\d+$/.test(pid) ? [readFileSync(`/proc/${pid}/stat`, 'latin1')] : []
    } catch {
      return [] // the process has exited
    }
  })
  return stats.filter((text) => text.includes(' (sleep) ') && text.split(' ')[5] === `${session}`)
    .length
}

/** Starts a shell in a new session, with a child, a grandchild and an orphan. */
async function startTree(): Promise<{ pid: number; all: number[]; end: () => void }> {
  const script = 'sh -c "sleep 1000 & echo \\$!; sleep 1000" & (sleep 1000 & echo $!); wait'
  const child = spawn('sh', ['-c', script], {
    stdio: ['ignore', 'pipe', 'inherit'],
    detached: true,
  })
  const { pid } = child
  assert.ok(pid !== undefined)
  let text = ''
  while (text.split('\n').length < 3) {
    const [piece] = await once(child.stdout, 'data')
    text += String(piece)
  }
  // A shell that is stopped during vfork never reaches state T, so wait for all commands to start.
  await until('three sleeps', () => sleepsOf(pid) === 3)
  const all = [...new Set([pid, ...text.trim().split('\n').map(Number)])]
  return { pid, all, end: () => process.kill(-pid, 'SIGKILL') }
}

test('signalTree: stops and resumes every process of a build', { skip: SKIP }, async () => {
  const { pid, all, end } = await startTree()
  try {
    assert.equal(all.length, 3)
    const count = signalTree(pid, 'SIGSTOP', { isRootIncluded: true })
    assert.ok(count >= 3, `${count} were stopped`)
    await until('all to stop', () => all.every((one) => stateOf(one) === 'T'))
    signalTree(pid, 'SIGCONT', { isRootIncluded: true })
    await until('all to continue', () => all.every((one) => stateOf(one) !== 'T'))
  } finally {
    end()
  }
})

test('signalTree: the root process keeps running if it is excluded', { skip: SKIP }, async () => {
  const { pid, end } = await startTree()
  try {
    assert.ok(signalTree(pid, 'SIGSTOP', { isRootIncluded: false }) >= 2)
    // One of the children may be exiting.
    await until('a child to stop', () => childrenOf(pid).some((one) => stateOf(one) === 'T'))
    assert.notEqual(stateOf(pid), 'T')
  } finally {
    end()
  }
})

test('signalTree: signals nothing if the process has exited', { skip: SKIP }, async () => {
  const child = spawn('true', { stdio: 'ignore' })
  await once(child, 'close')
  assert.ok(child.pid !== undefined)
  assert.equal(signalTree(child.pid, 'SIGSTOP', { isRootIncluded: false }), 0)
})
