/** Runs a compiler of this machine and collects what it prints. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { Context } from '../../client/invocation/context.ts'
import { waitingParent } from '../../install/c-client.ts'
import { findProgram } from '../../io/fs/find-program.ts'
import { lowerPriority } from '../../proc/lower-priority.ts'
import { cpuMsOfEndedChildren } from '../../proc/process-stat.ts'
import { signalThroughParent } from '../../proc/signal-processes.ts'

/** Maximum output per stream, sized for a preprocessed source. */
const OUTPUT_BYTES_MAX = 256 * 1024 * 1024

/** Matches the messages of gcc, clang, rustc and linkers for a process that was killed, or lacked memory or space. */
const CRASH =
  /\bkilled\b|signal terminated|(?:with|due to|a) signal\b|signal: \d|unable to execute|\bcc1\w*$|out of memory|memory exhausted|cannot allocate|no space left/im

export interface CompilerOutput {
  /** Exit code; null if the process was killed by a signal. */
  readonly code: number | null
  readonly stdout: Buffer
  readonly stderr: Buffer
  /** The CPU time of the compiler. If several end at once, the first gets the time of all. */
  readonly cpuMs?: number
}

export interface CompilerProcess extends Pick<Context, 'cwd' | 'env' | 'gone'> {
  /** Sees the diagnostics as they are printed. */
  readonly onStderr?: ((piece: Buffer) => void) | undefined
  /** Gives the compiler a low priority. Needs `gone`. */
  readonly isBackground?: boolean
}

let countedCpuMs = 0

/** Whether a compiler has failed for another reason than an error in its input, so that another run may succeed. */
export function hasCrashed({ code, stderr }: CompilerOutput): boolean {
  if (code === 0) return false
  const text = stderr.toString()
  return code !== 1 || text === '' || CRASH.test(text)
}

/** Runs a local compiler. Returns undefined if it cannot be started or exceeds the output limit. */
export async function runCompiler(
  { cwd, env, gone, onStderr, isBackground }: CompilerProcess,
  command: readonly string[],
  input = '',
): Promise<CompilerOutput | undefined> {
  try {
    findProgram(command[0] ?? '', { path: env['PATH'] ?? '/usr/bin:/bin', cwd })
  } catch {
    return undefined
  }
  const parent = waitingParent()
  const [program = '', ...words] = [...parent.words, ...command]
  // Use a separate process group, so that the compiler's subprocesses can be killed with the driver.
  const child = spawn(program, words, {
    cwd,
    // By this variable, mesh-client.c finds the compilers of a lost process, and stays out of their own compiler calls.
    env: { ...env, MESH_TRACE_PARENT: String(process.pid) },
    detached: gone !== undefined,
  })
  if (isBackground && gone !== undefined && child.pid !== undefined) lowerPriority(child.pid)
  let cpuMs = 0
  child.once('exit', () => {
    cpuMs = cpuMsOfEndedChildren() - countedCpuMs
    countedCpuMs += cpuMs
  })
  const stop = (): void => {
    if (child.pid === undefined) return
    try {
      // A stopped process acts on SIGTERM only when it continues.
      for (const signal of ['SIGTERM', 'SIGCONT'] as const)
        if (gone === undefined) signalThroughParent(child, parent, signal)
        else process.kill(-child.pid, signal)
    } catch {
      // All its processes have exited.
    }
  }
  gone?.addEventListener('abort', stop)
  if (onStderr !== undefined) child.stderr.pause().on('data', onStderr)
  // A compiler need not read its input.
  child.stdin.on('error', () => undefined).end(input)
  try {
    const [stdout, stderr] = await Promise.all([
      collectBytes(child.stdout, OUTPUT_BYTES_MAX),
      collectBytes(child.stderr, OUTPUT_BYTES_MAX),
      once(child, 'close'),
    ])
    return { code: child.exitCode, stdout: Buffer.from(stdout), stderr: Buffer.from(stderr), cpuMs }
  } catch {
    stop()
    return undefined
  } finally {
    gone?.removeEventListener('abort', stop)
  }
}
