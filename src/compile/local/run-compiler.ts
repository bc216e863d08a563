/** Runs a compiler of this machine and collects what it prints. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { Context } from '../../client/invocation/context.ts'

/** Maximum output per stream, sized for a preprocessed source. */
const OUTPUT_BYTES_MAX = 256 * 1024 * 1024

export interface CompilerOutput {
  /** Exit code; null if the process was killed by a signal. */
  readonly code: number | null
  readonly stdout: Buffer
  readonly stderr: Buffer
}

export interface CompilerProcess extends Pick<Context, 'cwd' | 'env' | 'gone'> {
  /** Sees the diagnostics as they are printed. */
  readonly onStderr?: ((piece: Buffer) => void) | undefined
}

/** Runs a local compiler. Returns undefined if it cannot be started or exceeds the output limit. */
export async function runCompiler(
  { cwd, env, gone, onStderr }: CompilerProcess,
  [program = '', ...words]: readonly string[],
  input = '',
): Promise<CompilerOutput | undefined> {
  // Use a separate process group, so that the compiler's subprocesses can be killed with the driver.
  const child = spawn(program, words, { cwd, env, detached: gone !== undefined })
  const stop = (): void => {
    if (child.pid === undefined || child.exitCode !== null || child.signalCode !== null) return
    process.kill(gone === undefined ? child.pid : -child.pid, 'SIGTERM')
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
    return { code: child.exitCode, stdout: Buffer.from(stdout), stderr: Buffer.from(stderr) }
  } catch {
    stop()
    return undefined
  } finally {
    gone?.removeEventListener('abort', stop)
  }
}
