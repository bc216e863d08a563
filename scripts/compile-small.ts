/** Compiles the small parts in C that mesh uses where they are there, and does without elsewhere. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { hardeningFlags, STATIC_FLAGS, STRICT_FLAGS } from '../src/install/c-flags.ts'

export const SMALL_PARTS = [
  // Without them commands run in processes of their own.
  { name: 'cli/warm/mesh-client', ending: '', options: STATIC_FLAGS },
  { name: 'cli/warm/mesh-serve', ending: '', options: STATIC_FLAGS },
  // Without it a daemon keeps more of the memory of a burst, and starts a program to lock its directory.
  {
    name: 'node/process/addon',
    ending: '.node',
    options: ['-shared', '-fPIC', '-s', '-Wl,--no-as-needed'],
  },
]

/** Into `dist`, for machines of `arch`. Throws with the compiler's message at any warning. */
export function compileSmallParts(dist: string, arch: string, compiler: string): void {
  for (const { name, ending, options } of SMALL_PARTS) {
    const [made, source] = [join(dist, `${name}-${arch}${ending}`), join(dist, `${name}.c`)]
    const flags = [...hardeningFlags(arch), ...STRICT_FLAGS, ...options]
    execFileSync(compiler, [...flags, '-o', made, source], { stdio: 'pipe' })
  }
}
