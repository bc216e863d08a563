/**
 * Runs a program of the node's operator: an acceptance check or a facts script. It runs unsandboxed as the daemon's
 * user, with limits on time and output, and is killed together with its children.
 */
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { LogDecoder } from '../../wire/logs/log-record.ts'
import type { BuildEnd, Executor } from '../executor/executor.ts'

export const OPERATOR_PROGRAM_TIMEOUT_MS = 10_000
export const OPERATOR_OUTPUT_BYTES_MAX = 4 * 1024

/** Runs the program and returns its end and stdout, even if it fails. An abort ends it as `cancelled`. */
export async function runOperatorProgram(
  executor: Executor,
  options: {
    /** Attempt ID under which the executor runs the program. */
    readonly attempt: string
    readonly path: string
    readonly env: Readonly<Record<string, string>>
    /** An existing empty directory for this run alone. */
    readonly directory: string
    readonly limitMs: number
    readonly signal: AbortSignal
  },
): Promise<{ readonly end: BuildEnd; readonly output: Uint8Array }> {
  const { attempt, path, env, directory, limitMs, signal } = options
  const build = executor.start({
    attempt,
    isolation: 'host',
    directory,
    argv: [path],
    env,
    cwd: '/build/work',
    inputs: [],
    network: true,
    limits: {
      timeoutMs: limitMs,
      maxSilentMs: limitMs,
      maxLogBytes: OPERATOR_OUTPUT_BYTES_MAX,
    },
  })
  const onAbort = (): void => build.cancel()
  signal.addEventListener('abort', onAbort, { once: true })
  const { end } = await build.outcome
  signal.removeEventListener('abort', onAbort)
  return { end, output: await outputOf(join(directory, 'log')) }
}

/** The stdout of the program; empty where the program could not even be started. */
async function outputOf(path: string): Promise<Uint8Array> {
  const decoder = new LogDecoder()
  await using file = await open(path, 'r').catch(() => undefined)
  if (file === undefined) return new Uint8Array()
  const { buffer, bytesRead } = await file.read({
    buffer: Buffer.alloc(2 * OPERATOR_OUTPUT_BYTES_MAX),
  })
  const pieces = decoder
    .push(buffer.subarray(0, bytesRead))
    .filter(({ stream }) => stream === 'stdout')
    .map(({ bytes }) => bytes)
  return Buffer.concat(pieces)
}
