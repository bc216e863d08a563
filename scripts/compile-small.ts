/** Compiles the small parts in C that mesh uses where they are there, and does without elsewhere. */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'

const PARTS = [
  // Without them commands run in processes of their own.
  { name: 'cli/warm/mesh-client', ending: '', options: ['-static'] },
  { name: 'cli/warm/mesh-serve', ending: '', options: ['-static'] },
  // Without it a daemon keeps more of the memory of a burst, and starts a program to lock its directory.
  {
    name: 'node/process/addon',
    ending: '.node',
    options: ['-shared', '-fPIC', '-s', '-Wl,--no-as-needed'],
  },
]

/** Into `dist`, for machines of `arch`. */
export function compileSmallParts(dist: string, arch: string, compiler: string): void {
  for (const { name, ending, options } of PARTS) {
    const [made, source] = [join(dist, `${name}-${arch}${ending}`), join(dist, `${name}.c`)]
    const { status, error } = spawnSync(compiler, ['-O2', ...options, '-o', made, source], {
      stdio: ['ignore', 'ignore', 'pipe'],
    })
    if (status !== 0) console.warn(`no ${name} for ${arch}: ${error?.message ?? compiler}`)
  }
}
