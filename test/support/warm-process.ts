/** Helpers to find and stop the resident client process. */
import { mkdirSync, readdirSync, readFileSync, realpathSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from '../../src/io/fs/if-accessible.ts'
import type { Workplace } from '../cli/mesh-process.ts'

/** Returns the pids of resident clients whose sockets are under the runtime directory. */
export const warmPidsIn = (runtime: string): number[] =>
  readdirSync('/proc')
    .map(Number)
    .filter((one) => {
      try {
        const words = readFileSync(`/proc/${one}/cmdline`, 'utf8').split('\0')
        return words.some((word) => word.startsWith(join(runtime, 'mesh')))
      } catch {
        return false // the process has exited
      }
    })

/** Lets the commands of a workplace use a resident process, until disposed of. */
export function withWarmProcess(place: Workplace): Disposable & { pid(): number | undefined } {
  const runtime = join(realpathSync(place.directory), 'run')
  mkdirSync(runtime)
  place.env['XDG_RUNTIME_DIR'] = runtime
  delete place.env['MESH_WARM']
  const pid = () => warmPidsIn(runtime)[0]
  return {
    pid,
    [Symbol.dispose]() {
      // Commands with other limits or variables have a process of their own.
      for (const one of warmPidsIn(runtime))
        ifAccessible(() => process.kill(one, 'SIGTERM'), 'ESRCH')
    },
  }
}
