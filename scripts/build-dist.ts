/** Makes `dist/` of a package: the programs in a few files, and those in C for each machine that can be compiled for. */
import { mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { compileHelper } from '../src/build/sandbox/helper-program.ts'
import { bundle } from './bundle.ts'
import { compileSmallParts } from './compile-small.ts'

/** By the machine that their programs run on. A compiler that is not there leaves the helper to the users' machines. */
const COMPILERS = { x64: 'x86_64-linux-gnu-gcc', arm64: 'aarch64-linux-gnu-gcc' }

/** In a place of its own below the checkout `root`, since the bundler resolves packages from there. */
export async function buildDist(root: string): Promise<Disposable & { readonly path: string }> {
  const scratch = mkdtempSync(join(root, 'node_modules/.bundle-'))
  const dist = {
    path: join(scratch, 'dist'),
    [Symbol.dispose]: () => rmSync(scratch, { recursive: true, force: true }),
  }
  try {
    await bundle(root, scratch)
    for (const [arch, compiler] of Object.entries(COMPILERS)) {
      compileSmallParts(dist.path, arch, compiler)
      const made = compileHelper(join(dist.path, 'build/sandbox'), { arch, compilers: [compiler] })
      await made.catch((error: unknown) =>
        console.warn(`no sandbox helper for ${arch}: ${String(error)}`),
      )
    }
    return dist
  } catch (error) {
    dist[Symbol.dispose]()
    throw error
  }
}
