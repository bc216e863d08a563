/** Compiles mesh's optional C components. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { hardeningFlags, STATIC_FLAGS, STRICT_FLAGS } from '../src/install/c-flags.ts'

export const SMALL_PARTS = [
  // Without these clients, each command starts its own Node process.
  { name: 'cli/warm/mesh-client', ending: '', options: STATIC_FLAGS },
  { name: 'cli/warm/mesh-serve', ending: '', options: STATIC_FLAGS },
  // Without the addon, a daemon retains more memory after a burst, and spawns a program to lock its directory.
  {
    name: 'node/process/addon',
    ending: '.node',
    options: ['-shared', '-fPIC', '-s', '-Wl,--no-as-needed'],
  },
]

/** Compiles the components for `arch` into `dist`. Throws with the compiler's output on any warning. */
export function compileSmallParts(dist: string, arch: string, compiler: string): void {
  for (const { name, ending, options } of SMALL_PARTS) {
    const [made, source] = [join(dist, `${name}-${arch}${ending}`), join(dist, `${name}.c`)]
    const flags = [...hardeningFlags(arch), ...STRICT_FLAGS, ...options]
    execFileSync(compiler, [...flags, '-o', made, source], { stdio: 'pipe' })
  }
}
