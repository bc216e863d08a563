/** Makes `dist/` of a package: the programs in a few files, and those in C for each machine that can be compiled for. */
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { compileProgram, CROSS_COMPILERS } from '../src/install/c-program.ts'
import { HELPER } from '../src/build/sandbox/helper-program.ts'
import { GUEST_INIT, LAUNCHER } from '../src/build/vm/vm-programs.ts'
import { TRACER } from '../src/cli/compile/trace/tracer.ts'
import { bundle } from './bundle.ts'
import { compileSmallParts } from './compile-small.ts'

/** In a place of its own below the checkout `root`, since the bundler resolves packages from there. */
export async function buildDist(root: string): Promise<Disposable & { readonly path: string }> {
  const scratch = mkdtempSync(join(root, 'node_modules/.bundle-'))
  const dist = {
    path: join(scratch, 'dist'),
    [Symbol.dispose]: () => rmSync(scratch, { recursive: true, force: true }),
  }
  try {
    await bundle(root, scratch)
    for (const [arch, compiler] of Object.entries(CROSS_COMPILERS)) {
      compileSmallParts(dist.path, arch, compiler)
      // A compiler that is not there leaves them to the users' machines.
      for (const program of [HELPER, LAUNCHER, GUEST_INIT, TRACER])
        await compileProgram(program, join(dist.path, 'build/sandbox'), arch).catch(
          (error: unknown) => console.warn(`no ${program.name} for ${arch}: ${String(error)}`),
        )
    }
    return dist
  } catch (error) {
    dist[Symbol.dispose]()
    throw error
  }
}
