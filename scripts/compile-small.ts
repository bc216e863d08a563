/** Compiles the small programs that `bin/mesh` and `bin/mesh-serve` start where they are there (src/cli/warm). */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'

/** Into `dist`, for machines of `arch`. Without them commands run in processes of their own. */
export function compileClient(dist: string, arch: string, compiler: string): void {
  const directory = join(dist, 'cli/warm')
  for (const name of ['mesh-client', 'mesh-serve']) {
    const program = join(directory, `${name}-${arch}`)
    const source = join(directory, `${name}.c`)
    const { status, error } = spawnSync(compiler, ['-O2', '-static', '-o', program, source], {
      stdio: ['ignore', 'ignore', 'pipe'],
    })
    if (status !== 0) console.warn(`no ${name} for ${arch}: ${error?.message ?? compiler}`)
  }
}
