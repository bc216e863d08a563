/**
 * Bundles mesh and its packages into an installation with `bin/` and a few files in `dist/`.
 *
 * A bundled daemon starts in half the time, because Node resolves a dozen modules instead of 800. The installation must
 * be inside a checkout, so that external packages resolve.
 */
import { cpSync, globSync, readFileSync, rmSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { dirname, join, relative } from 'node:path'
import { build, stop, type BuildOptions, type Metafile, type Plugin } from 'esbuild'
import { bundleWeb } from './bundle-web.ts'

/** pino-pretty is loaded only for human-readable logs. */
const EXTERNAL = ['pino-pretty']

const FOR_NODE = {
  bundle: true,
  platform: 'node',
  target: 'node26',
  // esbuild's substitute for `using` throws an error that a loop has caught again in each later iteration.
  supported: { using: true },
  minifySyntax: true,
  minifyWhitespace: true,
  legalComments: 'none',
  logLevel: 'warning',
  metafile: true,
} as const satisfies BuildOptions

/** Matches a reference to a sibling file that a module starts as a thread or process. */
const STARTED = /import\.meta\.dirname, `([\w-]+)\$\{extname\(import\.meta\.filename\)\}`/g

/** Code for `$place`, which gives a bundled module the `import.meta` that it would have unbundled. */
const PLACE = `const $place = (path) => {
  const url = new URL(path, $dist)
  const filename = decodeURIComponent(url.pathname)
  return { url: url.href, filename, dirname: filename.slice(0, filename.lastIndexOf('/')) }
}`
/** CommonJS packages use `require` for the modules of Node. */
const MODULE_BANNER = `import { createRequire as $createRequire } from 'node:module'
const require = $createRequire(import.meta.url)
const $dist = import.meta.url.slice(0, import.meta.url.lastIndexOf('/dist/') + 6)
${PLACE}`
/** kept-code.ts calls a script with these arguments. */
const SCRIPT_BANNER = `(function (require, $url, $import) {
const $dist = new URL('..', $url)
${PLACE}`

/** Further entry points, by their names in `dist/`. */
interface Extras {
  readonly modules?: Readonly<Record<string, string>>
  /** For kept-code.ts. Each must be one folder below `dist/`. */
  readonly scripts?: Readonly<Record<string, string>>
}

/** Bundles the checkout `root` into `out`, replacing its contents. */
export async function bundle(root: string, out: string, more: Extras = {}): Promise<Metafile[]> {
  const src = join(root, 'src')
  rmSync(out, { recursive: true, force: true })
  const modules = await build({
    ...FOR_NODE,
    entryPoints: {
      ...Object.fromEntries(startedFiles(src).map((path) => [path.slice(0, -3), join(src, path)])),
      'cli/api': join(src, 'cli/api.ts'),
      ...more.modules,
    },
    outdir: join(out, 'dist'),
    chunkNames: '[name]-[hash]',
    splitting: true,
    format: 'esm',
    external: EXTERNAL,
    banner: { js: MODULE_BANNER },
    plugins: [levelBinding, placesOfModules(src)],
  })
  const metafiles = [modules.metafile]
  const plugins = [levelBinding, placesOfModules(src, importsOfScript)]
  for (const [script, main] of Object.entries(more.scripts ?? {}))
    await bundleScript(main, join(out, 'dist', script), plugins)
  for (const { main, script, start } of SCRIPTS) {
    metafiles.push(await bundleScript(join(src, `${main}.ts`), join(out, 'dist', script), plugins))
    await build({
      ...FOR_NODE,
      entryPoints: [join(root, 'scripts', start)],
      outfile: join(out, 'dist', `${main}.js`),
      format: 'esm',
    })
  }
  metafiles.push(await bundleWeb(root, join(out, 'dist/web')))
  await stop()
  const isCopied = (path: string): boolean => !/\.tsx?$/.test(path) && path !== join(src, 'web')
  cpSync(src, join(out, 'dist'), { recursive: true, filter: isCopied })
  for (const path of ['bin', 'package.json'])
    cpSync(join(root, path), join(out, path), { recursive: true })
  return metafiles
}

async function bundleScript(main: string, script: string, plugins: Plugin[]): Promise<Metafile> {
  const { metafile } = await build({
    ...FOR_NODE,
    entryPoints: [main],
    outfile: script,
    format: 'cjs',
    external: EXTERNAL,
    supported: { ...FOR_NODE.supported, 'dynamic-import': false },
    banner: { js: SCRIPT_BANNER },
    footer: { js: '})' },
    plugins,
  })
  return metafile
}

/** Rewrites computed imports, such as that of a generator, so that they are resolved at run time. */
const importsOfScript = (text: string): string =>
  text.replaceAll(/\bawait import\((?!\s*')/g, 'await $$import(')

/** Keeps Level's binding external, because it loads native code relative to its own path. */
const levelBinding: Plugin = {
  name: 'level binding',
  setup(hooks) {
    hooks.onResolve({ filter: /^\.\/binding$/ }, ({ importer }) =>
      importer.includes('/classic-level/')
        ? { path: 'classic-level/binding.js', external: true }
        : undefined,
    )
  },
}

function placesOfModules(src: string, change = (text: string): string => text): Plugin {
  return {
    name: 'places of modules',
    setup(hooks) {
      hooks.onLoad({ filter: /\.ts$/ }, async ({ path }) => {
        if (!path.startsWith(`${src}/`)) return undefined
        const place = relative(src, path).replace(/\.ts$/, '.js')
        const text = change(await readFile(path, 'utf8'))
        return {
          contents: text.replaceAll('import.meta.', `$place(${JSON.stringify(place)}).`),
          loader: 'ts',
        }
      })
    },
  }
}

/** The programs that become one script each, which must be one folder below `dist/`. `start` takes the place of `main`. */
const SCRIPTS = [
  { main: 'node/main', script: 'node/main.cjs', start: 'start-node.ts' },
  { main: 'cli/main', script: 'cli/main.cjs', start: 'start-client.ts' },
  { main: 'cli/warm/warm-main', script: 'cli/resident.cjs', start: 'start-resident.ts' },
]

function startedFiles(src: string): string[] {
  return globSync('**/*.ts', { cwd: src }).flatMap((path) =>
    [...readFileSync(join(src, path), 'utf8').matchAll(STARTED)].map((match) =>
      join(dirname(path), `${match[1]}.ts`),
    ),
  )
}
