/** Opens a derivation file of any of the three kinds: TOML, JSON, or a TypeScript or JavaScript module. */
import { readFile, stat } from 'node:fs/promises'
import { basename, dirname, extname, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { hasCode, isMeshError, MeshError, messageOf } from '../../base/errors.ts'
import { decodeTextOrThrow } from '../../base/text.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import type { Context } from '../../client/invocation/context.ts'
import { useCallerEnvironment } from '../terminal/caller-environment.ts'
import { installGraphModuleHooks } from './generator-hooks.ts'
import { errorAt, type ParsedFile } from './parsed-file.ts'

const FILE_BYTES_MAX = 256 * 1024 * 1024
const MODULE_EXTENSIONS = ['.ts', '.mts', '.cts', '.js', '.mjs', '.cjs']

export interface GraphFile {
  readonly parsedFile: ParsedFile
  readonly name: string
  /** Base directory for relative paths in the file. */
  readonly directory: string
}

export const readStdin = async ({ stdin }: Pick<Context, 'stdin'>): Promise<string> =>
  decodeTextOrThrow(await collectBytes(stdin, FILE_BYTES_MAX, 'a derivation file'), 'stdin')

/** Throws MESH0203 for an empty input, and the errors of the parsers. */
export async function graphOfStdin(
  { cwd }: Pick<Context, 'cwd'>,
  text: string,
): Promise<GraphFile> {
  if (text.trim() === '')
    throw new MeshError('MESH0203', 'the input is empty', {
      where: 'stdin',
      hints: ['check whether the command before the pipe has failed'],
    })
  return { parsedFile: await parseText('stdin', text), name: 'stdin', directory: cwd }
}

/** Reads a derivation file, or stdin for `-`. Throws MESH0201, MESH0203, MESH0205, MESH0210 or MESH0211. */
export async function readGraphFile(
  { cwd, stdin }: Pick<Context, 'cwd' | 'stdin'>,
  file: string,
): Promise<GraphFile> {
  if (file === '-') return graphOfStdin({ cwd }, await readStdin({ stdin }))
  const path = resolve(cwd, file)
  await check(path, file)
  const extension = extname(path).toLowerCase()
  const rest = { name: basename(path), directory: dirname(path) }
  if (MODULE_EXTENSIONS.includes(extension))
    return { parsedFile: await importModule(path, file), ...rest }
  if (extension === '.drv')
    throw new MeshError('MESH0203', 'this is a derivation of Nix or Guix', {
      where: file,
      hints: ['mesh submit builds it', 'to see its dependencies: nix-store -q --tree FILE'],
    })
  if (['.yaml', '.yml'].includes(extension))
    throw new MeshError('MESH0203', 'a derivation file is TOML, JSON or TypeScript, not YAML', {
      where: file,
    })
  return {
    parsedFile: await parseText(file, decodeTextOrThrow(await readFile(path), file)),
    ...rest,
  }
}

/** Parses JSON or TOML, loading the parser lazily. A leading brace means JSON regardless of the file name. */
async function parseText(name: string, text: string): Promise<ParsedFile> {
  return /^\s*\{/.test(text) || name.toLowerCase().endsWith('.json')
    ? (await import('./json.ts')).parseJsonText(name, text)
    : (await import('./toml.ts')).parseToml(name, text)
}

async function check(path: string, file: string): Promise<void> {
  const found = await stat(path).catch((error: unknown) => {
    throw hasCode(error, 'ENOENT', 'ENOTDIR')
      ? new MeshError('MESH0205', `${file} does not exist (looked at ${path})`, { cause: error })
      : error
  })
  if (!found.isFile()) throw new MeshError('MESH0203', `${file} is not a file`)
  if (found.size > FILE_BYTES_MAX)
    throw new MeshError(
      'MESH0211',
      `${file} has ${found.size} bytes, the limit is ${FILE_BYTES_MAX}`,
      { hints: ['a generator in TypeScript has no such limit'] },
    )
}

/** Imports a generator and awaits its default export, calling it if it is a function. The generator is not sandboxed. */
async function importModule(path: string, file: string): Promise<ParsedFile> {
  using running = new DisposableStack()
  running.use(installGraphModuleHooks())
  running.use(useCallerEnvironment())
  try {
    const module: unknown = await import(pathToFileURL(path).href)
    const exported: unknown =
      typeof module === 'object' && module !== null && 'default' in module
        ? module.default
        : undefined
    if (exported === undefined)
      throw new MeshError(
        'MESH0203',
        'the module has no default export: export default defineGraph(…)',
        { where: file },
      )
    const value: unknown = await (typeof exported === 'function' ? exported() : exported)
    return { name: file, value, positions: { find: () => undefined }, lines: [] }
  } catch (error) {
    if (isMeshError(error)) throw error
    if (error instanceof SyntaxError) throw await syntaxError(error, path, file)
    throw new MeshError(
      'MESH0203',
      `running ${file}: ${error instanceof Error ? withOwnFrames(error) : String(error)}`,
      { where: file, cause: error },
    )
  }
}

/** Returns an error's stack trace without the frames of Node and mesh. */
function withOwnFrames({ stack, message }: Error): string {
  const ours = new URL('../..', import.meta.url).href
  const isOther = (line: string): boolean =>
    /^ +at /.test(line) &&
    (line.includes(ours) || /[( ](?:node:|<anonymous>\)|index \d+\))/.test(line))
  return (stack ?? message)
    .split('\n')
    .filter((line) => !isOther(line))
    .join('\n')
}

/** Locates a TypeScript syntax error. Node reports the position only in the stack: `URL:LINE`, source lines, carets. */
async function syntaxError(error: SyntaxError, path: string, file: string): Promise<MeshError> {
  const [, url, line, indent] =
    /^((?:file:\/)?\/.+):(\d+)\n(?:.*\n)*?([ \t]*)\^+\n/.exec(error.stack ?? '') ?? []
  if (url === undefined || indent === undefined)
    return errorAt({ name: file, lines: [] }, undefined, 'MESH0201', messageOf(error))
  const place = url.startsWith('file:') ? fileURLToPath(url) : url
  const lines = (await readFile(place, 'utf8')).split('\n')
  const position = { line: Number(line), column: indent.length + 1 }
  const name = place === path ? file : place // the error may be in an imported module
  return errorAt({ name, lines }, position, 'MESH0201', messageOf(error))
}
