/** Sends signals to processes that may end at any moment. */
import type { ChildProcess } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { hasCode } from '../base/errors.ts'
import { allProcesses, readUnlessExited, statOf } from './process-stat.ts'
import { childrenOf, descendantsOf } from './process-tree.ts'

/** Maximum number of rescans for processes that were forked while the signals were being sent. */
const ROUNDS_MAX = 20

/** Sends SIGKILL to a process, or to a process group given as a negative number. */
export function killProcess(pid: number): void {
  try {
    process.kill(pid, 'SIGKILL')
  } catch (error) {
    if (!hasCode(error, 'ESRCH')) throw error
  }
}

/** Signals the command of a child that was started with `waitingParent`. */
export function signalThroughParent(
  child: ChildProcess,
  { isShell }: { readonly isShell: boolean },
  signal: NodeJS.Signals,
): void {
  const [command] = isShell && child.pid !== undefined ? childrenOf(child.pid) : []
  if (command === undefined) child.kill(signal)
  else send(command, signal)
}

type TreeSignal = 'SIGSTOP' | 'SIGCONT' | 'SIGTERM' | 'SIGKILL'

/**
 * Signals all descendants of `pid`, parents first, and returns their number. Used to kill a tree, or to pause it
 * without a cgroup freezer. `isRootIncluded` adds `pid` and its session. Misses processes that left both tree and
 * session.
 */
export function signalTree(
  pid: number,
  signal: TreeSignal,
  { isRootIncluded }: { readonly isRootIncluded: boolean },
): number {
  const reached = new Set<number>()
  for (let round = 0; round < ROUNDS_MAX; round += 1) {
    const fresh = treeOf(pid, isRootIncluded).filter((one) => !reached.has(one))
    if (fresh.length === 0) break
    for (const one of fresh) {
      reached.add(one)
      send(one, signal)
    }
    // Children of resumed processes are already running.
    if (signal === 'SIGCONT') break
  }
  return reached.size
}

/**
 * Finds the process with the command line `argv` at or below `pid`, and sends SIGTERM to its descendants in its process
 * group, but not to itself. Returns whether there were any.
 */
export function terminateCommandsOf(pid: number, argv: readonly string[]): boolean {
  const line = `${argv.join('\0')}\0`
  const shell = [pid, ...descendantsOf(pid)].find(
    (one) => readUnlessExited(() => readFileSync(`/proc/${one}/cmdline`, 'utf8')) === line,
  )
  if (shell === undefined) return false
  const group = statOf(shell)?.group
  const commands = descendantsOf(shell).filter((one) => statOf(one)?.group === group)
  for (const one of commands) send(one, 'SIGTERM')
  return commands.length > 0
}

function treeOf(root: number, isRootIncluded: boolean): number[] {
  const children = new Map<number, number[]>()
  const ofSession: number[] = []
  for (const { pid, parent, session } of allProcesses()) {
    children.set(parent, [...(children.get(parent) ?? []), pid])
    if (isRootIncluded && session === root && pid !== root) ofSession.push(pid)
  }
  const found = new Set(isRootIncluded ? [root] : (children.get(root) ?? []))
  for (const pid of ofSession) found.add(pid)
  // The set grows during iteration.
  for (const pid of found) for (const child of children.get(pid) ?? []) found.add(child)
  return [...found]
}

function send(pid: number, signal: NodeJS.Signals): void {
  try {
    process.kill(pid, signal)
  } catch (error) {
    if (!hasCode(error, 'ESRCH', 'EPERM')) throw error
  }
}
