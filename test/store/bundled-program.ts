/** Bundles programs that store tests start many times. A bundle starts in a fifth of the CPU time. */
import { symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { build, stop } from 'esbuild'

const ROOT = join(import.meta.dirname, '../..')
/** CommonJS packages use `require` for the modules of Node. */
const BANNER = `import { createRequire as $createRequire } from 'node:module'
const require = $createRequire(import.meta.url)`

/** Bundles `test/store/NAME.ts` into the directory, and returns the bundle's path. */
export async function bundledProgram(name: string, directory: string): Promise<string> {
  const outfile = join(directory, `${name}.mjs`)
  await build({
    entryPoints: [join(import.meta.dirname, `${name}.ts`)],
    outfile,
    bundle: true,
    format: 'esm',
    platform: 'node',
    target: 'node26',
    // Native code.
    external: ['level'],
    banner: { js: BANNER },
    logLevel: 'warning',
  })
  await stop()
  symlinkSync(join(ROOT, 'node_modules'), join(directory, 'node_modules'))
  return outfile
}
