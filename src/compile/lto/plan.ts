/** Turns a back end into a job whose files have fixed names, so that its key depends only on their contents. */
import { resolve } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { parseCompileCommand } from '../cc/command/compile-command.ts'
import type { Toolchain } from '../cc/inputs/toolchain.ts'
import { ToolchainCache, toolchainNodesOf } from '../cc/inputs/toolchains.ts'
import type { KeyedCompile, LanguageDeps } from '../driver/language.ts'
import { FileIndex, type FileNode } from '../inputs/file-index.ts'
import { generatedFile, layerOf, cacheKeyOf, tracedBy, type LayerEntry } from '../job/derivation.ts'
import { findFileWithSecret, secretValuesOf } from '../inputs/secret-values.ts'
import { findSecretOutput } from '../job/secret-outputs.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because } from '../local/local-reason.ts'
import { tracerEnvironment } from '../trace/trace.ts'
import { moduleNameOf, operandsOf, pathFrom, PROFILE_OPTION, type BackEnd } from './job-file.ts'
import { normalizeIndex, type NormalizedIndex } from './summary-index.ts'

export const JOB_DIRECTORY = '/.mesh-lto'
export const JOB_OBJECT = `${JOB_DIRECTORY}/native.o`
const JOB_INDEX = `${JOB_DIRECTORY}/index.bc`
const JOB_PROFILE = `${JOB_DIRECTORY}/profile`
/** Matches the variables by which clang's driver takes further options or writes further files. */
const STEERING = /^(?:CCC?_|AS_SECURE_LOG)/

export interface BackEndPlan extends KeyedCompile {
  readonly toolchain: Toolchain
  /** The files of the job, by their paths in the linker's command. */
  readonly inputs: ReadonlyMap<string, LayerEntry>
}

/** Plans the back ends of one link. Use a new one for each link, because the linker's temporary files fill its index. */
export class BackEndPlanner {
  readonly #index: FileIndex
  readonly #toolchains: ToolchainCache

  constructor(clock: Clock) {
    this.#index = new FileIndex(clock)
    this.#toolchains = new ToolchainCache(clock, this.#index)
  }

  /** Throws LocalOnly. */
  async plan(deps: LanguageDeps, backEnd: BackEnd): Promise<BackEndPlan> {
    const {
      context: { cwd },
      images,
    } = deps
    const { common, module, uncachedReason } = backEnd
    if (uncachedReason !== undefined) throw new LocalOnly(uncachedReason)
    const program = resolve(cwd, common[0] ?? '')
    const options = common.slice(1)
    await this.#index.refresh()
    const toolchain = await this.#toolchainOf(deps, program, options)
    const files = new PlacedFiles(this.#index, deps)
    const inputs = inputsOf(backEnd, files)
    const programs = layerOf([
      ...toolchainNodesOf(this.#index, toolchain, { cwd, isTied: false })
        .values()
        .map((node) => files.place(node)),
    ])
    const tracer = files.place(files.find(toolchain.tracer))
    const source = inputs.get(module)?.path ?? ''
    const words = [
      program,
      ...options.map((one) =>
        one.startsWith(PROFILE_OPTION) ? PROFILE_OPTION + JOB_PROFILE : one,
      ),
      ...operandsOf({ module: source, index: JOB_INDEX, object: JOB_OBJECT }),
    ]
    const job = tracedBy(tracer, {
      words,
      cwd: JOB_DIRECTORY,
      env: { ...toolchain.env, ...tracerEnvironment(words, source) },
      outputDirectories: [JOB_DIRECTORY],
      layers: [layerOf([...inputs.values()]), programs],
      images,
    })
    const secret =
      findSecretOutput(
        deps.settings,
        [...inputs.values()].filter((one) => one.kind === 'file'),
      )?.from ??
      findFileWithSecret(
        secretValuesOf(deps.context),
        [module, ...backEnd.imports].map((name) => files.find(name)),
      )?.path
    return {
      job,
      toolchain,
      inputs,
      index: this.#index,
      placed: files.placed,
      command: { program },
      // The real object has a temporary name, but compile times and reasons for misses need a lasting one.
      object: `${resolve(cwd, backEnd.linkerOutput)}/${moduleNameOf(module)}.lto`,
      checkJob: tracedBy(tracer, {
        words: toolchain.check.words,
        cwd: '/',
        env: { ...toolchain.env, LC_ALL: 'C', MESH_TRACE_DRIVER: '-###', MESH_TRACE_SOURCE: '' },
        outputDirectories: [],
        layers: [layerOf([]), programs],
        images,
      }),
      cachedReason: secret ? because('secret', moduleNameOf(secret)) : undefined,
      key: cacheKeyOf(job, toolchain.check.expected),
    }
  }

  async #toolchainOf(
    { context, settings, cache }: LanguageDeps,
    program: string,
    options: readonly string[],
  ): Promise<Toolchain> {
    const target = options.filter((one) => one.startsWith('--target='))
    const command = parseCompileCommand([program, ...target, '-c', 'probe.c'], '/')
    const toolchain = command && (await this.#toolchains.of(context, command, { cache, settings }))
    if (toolchain?.isClang !== true || toolchain.isWrapper)
      throw new LocalOnly(because('clangWrapper', program))
    const variable = toolchain.variables.find(
      (name) => STEERING.test(name) && context.env[name] !== undefined,
    )
    if (variable !== undefined) throw new LocalOnly(because('variableSet', variable))
    return toolchain
  }
}

function inputsOf(
  { module, index, imports, profile }: BackEnd,
  files: PlacedFiles,
): Map<string, LayerEntry> {
  const { bytes, paths } = normalizedIndexOf(files.read(index))
  if (profile !== undefined) paths.set(profile, JOB_PROFILE)
  const inputs = new Map<string, LayerEntry>()
  for (const name of [module, ...imports, ...(profile === undefined ? [] : [profile])]) {
    const path = paths.get(name)
    if (path === undefined) throw new LocalOnly(because('unlistedModule', moduleNameOf(name)))
    inputs.set(name, { ...files.place(files.find(name)), path })
  }
  return inputs.set(index, generatedFile(JOB_INDEX, bytes))
}

function normalizedIndexOf(bytes: Buffer): NormalizedIndex {
  try {
    return normalizeIndex(bytes, JOB_DIRECTORY)
  } catch (error) {
    if (!(error instanceof RangeError)) throw error
    throw new LocalOnly(because('unknownIndexFormat'), { cause: error })
  }
}

/** Records the state of each file that a plan uses. */
class PlacedFiles {
  readonly placed = new Map<FileNode, LayerEntry>()
  readonly #index: FileIndex
  readonly #deps: LanguageDeps

  constructor(index: FileIndex, deps: LanguageDeps) {
    this.#index = index
    this.#deps = deps
  }

  find(path: string): FileNode {
    const way: FileNode[] = []
    const absolute = pathFrom(this.#deps.context.cwd, path)
    const node = this.#index.walk(this.#index.root, absolute, way)?.node
    if (node?.kind !== 'file') throw new LocalOnly(because('irregularFile', path))
    for (const one of way) this.place(one)
    return node
  }

  read(path: string): Buffer {
    const node = this.find(path)
    const { bytes } = this.#index.readSource(node)
    this.place(node)
    return bytes
  }

  place(node: FileNode): LayerEntry {
    const entry = this.#entryOf(node)
    this.placed.set(node, entry)
    return entry
  }

  #entryOf(node: FileNode): LayerEntry {
    const { path, kind, size, isExecutable: executable } = node
    if (kind === 'dir') return { path, kind }
    if (kind === 'link') return { path, kind, target: this.#index.targetOf(node) }
    const digest = this.#index.digestOf(node, this.#deps.cache.facts)
    return { path, kind: 'file', digest, size, executable, from: path }
  }
}
