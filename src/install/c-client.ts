/** Finds mesh-client.c's program, which packages ship and `npm ci` compiles in a checkout. */
import { existsSync, globSync, statSync } from 'node:fs'
import { join } from 'node:path'

const SOURCE_MAIN = join(import.meta.dirname, '../cli/main.ts')
export const [CLIENT, MAIN] = existsSync(SOURCE_MAIN)
  ? [join(import.meta.dirname, '../../node_modules/.cache/mesh-client'), SOURCE_MAIN]
  : [
      join(import.meta.dirname, `../cli/warm/mesh-client-${process.arch}`),
      join(import.meta.dirname, '../cli/main.js'),
    ]

const REAL_TIME_SIGNALS = Array.from({ length: 31 }, (_, at) => 34 + at).join(' ')
/** The shell outlives the signals that its process group gets, and passes none on. */
const SHELL_SCRIPT = `trap : HUP INT QUIT TERM USR1 USR2; command trap : ${REAL_TIME_SIGNALS} 2>/dev/null; "$@"; exit`
const SHELL_PARENT = ['/bin/sh', '-c', SHELL_SCRIPT, 'sh']

/** In a checkout, a client that is older than one of its sources does not count, as in bin/mesh. */
export function hasClient(): boolean {
  if (!existsSync(CLIENT)) return false
  if (MAIN !== SOURCE_MAIN) return true
  const cwd = join(import.meta.dirname, '../cli/warm')
  const compiledAtMs = statSync(CLIENT).mtimeMs
  return globSync(['mesh-client.c', 'client/*.c'], { cwd }).every(
    (source) => statSync(join(cwd, source)).mtimeMs <= compiledAtMs,
  )
}

/**
 * Returns the words to put before a command whose success counts. Node reports the exit code 0 for a child that a
 * real-time signal has killed, so another process must be the parent. The client passes signals on and ends by the
 * command's signal. Its fallback, a shell, does neither. Both exit with 128 + N after a real-time signal.
 */
export const waitingParent = (): { readonly words: readonly string[]; readonly isShell: boolean } =>
  hasClient()
    ? { words: [CLIENT, '--wait'], isShell: false }
    : { words: SHELL_PARENT, isShell: true }
