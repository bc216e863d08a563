/** The configuration files of clang-tidy. They can add compiler options, so mesh asks clang-tidy what they say. */
import { dirname, resolve } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Context } from '../../client/invocation/context.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { FileIndex, FileNode } from '../inputs/file-index.ts'
import type { LocalCache } from '../job/local-cache.ts'
import { OutdatedPlanError } from '../driver/language.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import { runCompiler } from '../local/run-compiler.ts'
import type { TidyCommand } from './command.ts'
import { absoluteIn, withParents } from './database.ts'

const KNOWN_MAX = 256
const CONFIGURATION = '.clang-tidy'
/** Some checks format their fixes, or sort includes, by the style of the project. */
const READ_BESIDE_SOURCES = [CONFIGURATION, '.clang-format', '_clang-format']

export interface Configuration {
  readonly extraBefore: readonly string[]
  readonly extraAfter: readonly string[]
  readonly setsColour: boolean
  /** Whether the files are still those that were read, as of the index's last refresh. */
  isCurrent(): boolean
}

interface Request {
  readonly context: Pick<Context, 'cwd' | 'env'>
  readonly command: TidyCommand
  readonly cache: LocalCache
}

export class Configurations {
  readonly #index: FileIndex
  readonly #dumps = new BoundedMap<Digest, Promise<string>>(KNOWN_MAX)

  constructor(index: FileIndex) {
    this.#index = index
  }

  /** Returns the configuration for a source, by its absolute path. Throws LocalOnly and OutdatedPlanError. */
  async of(request: Request, source: string): Promise<Configuration> {
    const { context, command, cache } = request
    const key = this.#keyOf(request, source)
    const isCurrent = (): boolean => this.#keyOf(request, source) === key
    const ask = async (): Promise<string> => {
      const words = [command.program, '--dump-config', ...command.settings, source, '--']
      const printed = await runCompiler({ cwd: context.cwd, env: context.env }, words)
      if (printed?.code !== 0) throw new LocalOnly(because('configurationNotPrinted'))
      await this.#index.refresh()
      if (!isCurrent()) throw new OutdatedPlanError()
      const text = printed.stdout.toString().replace(/^CheckOptions:\n(?: .*\n)*/m, '')
      cache.set('answer', key, Buffer.from(text))
      return text
    }
    const dumping =
      this.#dumps.get(key) ?? Promise.resolve(cache.get('answer', key) ?? ask()).then(String)
    this.#dumps.setNewest(key, dumping)
    const dump = await dumping.catch((error: unknown) => {
      this.#dumps.delete(key)
      throw error
    })
    if (listIn(dump, 'RemovedArgs').length > 0) throw new LocalOnly(because('removedArgs'))
    return {
      extraBefore: listIn(dump, 'ExtraArgsBefore'),
      extraAfter: listIn(dump, 'ExtraArgs'),
      setsColour: /^UseColor:/m.test(dump),
      isCurrent,
    }
  }

  #keyOf({ context, command, cache }: Request, source: string): Digest {
    const index = this.#index
    const { program, configFile, settings } = command
    const paths = [
      ...(configFile === undefined ? [] : [absoluteIn(context.cwd, configFile)]),
      ...directoriesAbove(source).map((directory) => `${directory}/${CONFIGURATION}`),
    ]
    const files = paths.flatMap((path) => {
      const node = index.walk(index.root, path)?.node
      return node?.kind === 'file' ? [[path, index.digestOf(node, cache.facts)]] : []
    })
    const identity = [program, index.stampOf([program])]
    return sha256(`tidy configuration 1 ${JSON.stringify([identity, settings, files])}`)
  }
}

/** Versions differ in whether they remove `..` before they go up a path. */
const directoriesAbove = (source: string): string[] => [
  ...new Set([source, resolve(source)].flatMap((path) => withParents(dirname(path)))),
]

/** Returns the configuration file that clang-tidy reads first for each source. */
export const nearestConfigurationsOf = (index: FileIndex, sources: readonly string[]): FileNode[] =>
  sources.flatMap(
    (source) =>
      index
        .nodesAt(directoriesAbove(source).map((directory) => `${directory}/${CONFIGURATION}`))
        .find((node) => node?.kind === 'file') ?? [],
  )

/** Returns the paths at which checks look for a configuration: beside each source and header, and above them. */
export function configurationPathsOf(
  nodes: Iterable<FileNode>,
  sources: readonly string[],
): string[] {
  const directories = new Set<FileNode>()
  for (const node of nodes)
    for (let at = node.kind === 'dir' ? node : node.parent; !directories.has(at); at = at.parent)
      directories.add(at)
  return [
    ...directories.values().map(({ path }) => path),
    ...sources.flatMap(directoriesAbove),
  ].flatMap((directory) => READ_BESIDE_SOURCES.map((name) => `${directory}/${name}`))
}

/** Reads a list of strings in the YAML that LLVM writes. Throws LocalOnly. */
function listIn(dump: string, name: string): string[] {
  const [, inline = '', lines = ''] =
    new RegExp(String.raw`^${name}:(.*)((?:\n .*)*)`, 'm').exec(dump) ?? []
  const unknown = (): never => {
    throw new LocalOnly(because('unreadableConfiguration', name))
  }
  if (!/^ *(?:\[ *\])?$/.test(inline)) unknown()
  return lines
    .split('\n')
    .slice(1)
    .map((line) => {
      const [, quoted, plain] = /^ +- (?:'((?:[^']|'')*)'|([^'"].*))$/.exec(line) ?? []
      return plain ?? quoted?.replaceAll("''", "'") ?? unknown()
    })
}
