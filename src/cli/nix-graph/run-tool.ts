/** Runs the programs of the user's Nix or Guix. */
import { addAbortListener } from 'node:events'
import type { Context } from '../../client/invocation/context.ts'
import { waitingParent } from '../../install/c-client.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { findProgram } from '../../io/fs/find-program.ts'
import { spawnPiped } from '../../io/process/spawn-piped.ts'
import { signalThroughParent } from '../../proc/signal-processes.ts'

const OUTPUT_BYTES_MAX = 256 * 1024 * 1024
const MESSAGE_CHARS_MAX = 1_000

export const NIX = ['nix', '--extra-experimental-features', 'nix-command flakes'] as const

/**
 * Returns the standard output of a command. Its messages are passed on, or with `isQuiet` shown only in an error. Throws
 * ENOENT if it is not installed.
 */
export async function runTool(
  { cwd, env, stderr, gone }: Context,
  [program, ...args]: readonly [string, ...string[]],
  { input = '', isQuiet = false } = {},
): Promise<string> {
  findProgram(program, { path: env['PATH'] ?? '/usr/bin:/bin', cwd })
  gone?.throwIfAborted()
  const parent = waitingParent()
  const [first = '', ...words] = [...parent.words, program, ...args]
  const child = spawnPiped(first, words, { cwd, env })
  using _ = gone && addAbortListener(gone, () => signalThroughParent(child, parent, 'SIGTERM'))
  child.stdin.end(input)
  let messages = ''
  child.stderr.on('data', (bytes: Buffer) => {
    if (isQuiet) messages = (messages + bytes.toString()).slice(-MESSAGE_CHARS_MAX)
    else void stderr.write(bytes)
  })
  const ended = new Promise<void>((resolve, reject) => {
    child.once('error', reject)
    child.once('close', (code, signal) => {
      if (gone?.aborted) reject(gone.reason)
      else if (code === 0) resolve()
      else
        reject(
          new Error(
            `${program} exited with ${code ?? signal}${messages && `: ${messages.trim()}`}`,
          ),
        )
    })
  })
  const [, output] = await Promise.all([ended, collectBytes(child.stdout, OUTPUT_BYTES_MAX)])
  return Buffer.from(output).toString()
}
