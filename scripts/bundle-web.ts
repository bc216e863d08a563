/**
 * Bundles `src/web` into one script and one style sheet. Run as a program, it writes them to the given directory; a
 * daemon in a checkout does this on the first page request.
 */
import { dirname, join } from 'node:path'
import { build, stop, type Metafile } from 'esbuild'

export async function bundleWeb(root: string, out: string): Promise<Metafile> {
  const { metafile } = await build({
    entryPoints: ['main.tsx', 'style.css'].map((name) => ({
      in: join(root, 'src/web', name),
      out: 'app',
    })),
    outdir: out,
    bundle: true,
    platform: 'browser',
    target: 'es2023',
    format: 'esm',
    minify: true,
    jsx: 'automatic',
    jsxImportSource: 'preact',
    legalComments: 'none',
    logLevel: 'warning',
    metafile: true,
  })
  return metafile
}

const [, program, out] = process.argv
if (program === import.meta.filename && out !== undefined) {
  await bundleWeb(dirname(import.meta.dirname), out)
  await stop()
}
