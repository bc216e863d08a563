/**
 * Makes an installation of mesh that has few files: `bin/`, and `dist/` with all modules and packages joined.
 *
 * A daemon from it is ready in half the time, since Node resolves a dozen modules instead of 800. The packages that
 * stay outside are resolved from the place of the installation, which must be below a checkout.
 */
import { cpSync, globSync, readFileSync, rmSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { dirname, join, relative } from 'node:path'
import { build, stop, type BuildOptions, type Plugin } from 'esbuild'
import { bundleWeb } from './bundle-web.ts'

/** It is loaded only where a person reads the log. */
const EXTERNAL = ['pino-pretty']

const FOR_NODE = {
  bundle: true,
  platform: 'node',
  target: 'node24',
  minifySyntax: true,
  minifyWhitespace: true,
  legalComments: 'none',
  logLevel: 'warning',
} as const satisfies BuildOptions

/** What a module starts as a thread or a process of its own: a file beside it. */
const STARTED = /import\.meta\.dirname, `([\w-]+)\$\{extname\(import\.meta\.filename\)\}`/g

/** Each file of the bundle knows the URL of `dist/`, from which a module has the place that it would have without the bundle. */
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

/**
 * Bundles the checkout `root` into the directory `out`, and replaces what is there. The modules of `more`, by their
 * names in `dist/`, join the programs.
 */
export async function bundle(
  root: string,
  out: string,
  more: Readonly<Record<string, string>> = {},
): Promise<void> {
  const src = join(root, 'src')
  rmSync(out, { recursive: true, force: true })
  await build({
    ...FOR_NODE,
    entryPoints: {
      ...Object.fromEntries(
        [...MODULES, ...startedFiles(src)].map((path) => [path.slice(0, -3), join(src, path)]),
      ),
      ...more,
    },
    outdir: join(out, 'dist'),
    chunkNames: '[name]-[hash]',
    splitting: true,
    format: 'esm',
    external: EXTERNAL,
    banner: { js: MODULE_BANNER },
    plugins: [levelBinding, placesOfModules(src)],
  })
  for (const { main, script, start } of SCRIPTS) {
    await bundleScript(join(src, `${main}.ts`), join(out, 'dist', script), [
      levelBinding,
      placesOfModules(src, importsOfScript),
    ])
    await build({
      ...FOR_NODE,
      entryPoints: [join(root, 'scripts', start)],
      outfile: join(out, 'dist', `${main}.js`),
      format: 'esm',
    })
  }
  await bundleWeb(root, join(out, 'dist/web'))
  await stop()
  const isCopied = (path: string): boolean => !/\.tsx?$/.test(path) && path !== join(src, 'web')
  cpSync(src, join(out, 'dist'), { recursive: true, filter: isCopied })
  for (const path of ['bin', 'package.json'])
    cpSync(join(root, path), join(out, path), { recursive: true })
}

async function bundleScript(main: string, script: string, plugins: Plugin[]): Promise<void> {
  await build({
    ...FOR_NODE,
    entryPoints: [main],
    outfile: script,
    format: 'cjs',
    external: EXTERNAL,
    supported: { 'dynamic-import': false },
    banner: { js: SCRIPT_BANNER },
    footer: { js: '})' },
    plugins,
  })
}

/** A module whose name is known only when the program runs, such as a generator, is no part of the script. */
const importsOfScript = (text: string): string =>
  text.replaceAll(/\bawait import\((?!\s*')/g, 'await $$import(')

/** The module that loads the native code of Level looks for it beside itself, so it stays in its package. */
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
const MODULES = ['cli/api.ts']

function startedFiles(src: string): string[] {
  return globSync('**/*.ts', { cwd: src }).flatMap((path) =>
    [...readFileSync(join(src, path), 'utf8').matchAll(STARTED)].map((match) =>
      join(dirname(path), `${match[1]}.ts`),
    ),
  )
}
