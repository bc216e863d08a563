/** Runs a compiler of this machine and collects what it prints. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { Context } from '../../client/invocation/context.ts'

/** The limit holds for each stream. A preprocessed source is the largest thing that is collected. */
const OUTPUT_BYTES_MAX = 256 * 1024 * 1024

export interface Printed {
  /** Null where a signal ended it. */
  readonly code: number | null
  readonly stdout: Buffer
  readonly stderr: Buffer
}

/** Undefined where the program cannot be started, or prints too much. */
export async function runCompiler(
  { cwd, env, gone }: Pick<Context, 'cwd' | 'env' | 'gone'>,
  [program = '', ...words]: readonly string[],
  input = '',
): Promise<Printed | undefined> {
  // In a process group of its own, so that the passes of the compiler end with the driver.
  const child = spawn(program, words, { cwd, env, detached: gone !== undefined })
  const stop = (): void => {
    if (child.pid === undefined || child.exitCode !== null || child.signalCode !== null) return
    process.kill(gone === undefined ? child.pid : -child.pid, 'SIGTERM')
  }
  gone?.addEventListener('abort', stop)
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
