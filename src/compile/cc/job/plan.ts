/** Turns a command into a job: finds its toolchain and its inputs, and computes the key of its result. */
import { lstatSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { recordingOptionOf, type CompileCommand } from '../command/compile-command.ts'
import { LocalOnly } from '../../local/local-only.ts'
import type { PrefixMap } from '../command/prefix-map.ts'
import { readSmallTextFile } from '../command/response-files.ts'
import type { CompileSettings } from '../../local/settings.ts'
import { PreprocessorFindings, runPreprocessor } from '../inputs/run-preprocessor.ts'
import { FileIndex, type FileNode } from '../../inputs/file-index.ts'
import { findInputs, type Inputs } from '../inputs/find-inputs.ts'
import { withoutGuesses, type CheckedInputs } from '../inputs/guesses.ts'
import { findFileWith, findValueIn, secretValuesOf } from '../../inputs/secret-values.ts'
import { findSecretOutput } from '../../job/secret-outputs.ts'
import type { Toolchain } from '../inputs/toolchain.ts'
import { ToolchainCache, toolchainDependsOnCwd } from '../inputs/toolchains.ts'
import { tracerEnvironment } from '../../trace/trace.ts'
import { findPrecompiledHeaders, timedFilesOf } from '../inputs/clang-precompiled.ts'
import { NATIVE_SPECS_IN_IMAGE, nativeOptionsOf } from '../inputs/native-cpu.ts'
import { profilesOf } from '../inputs/profiles.ts'
import {
  generatedFile,
  layerOf,
  sandboxClashOf,
  TENTATIVE_SCRIPT,
  TIMES_PATH_IN_IMAGE,
  cacheKeyOf,
  tracedBy,
  type CompileJob,
  type LayerEntry,
} from '../../job/derivation.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import {
  isInside,
  toRelocatedPath,
  placementOf,
  CANONICAL_PROJECT_DIRECTORY,
  type Relocation,
} from './relocation.ts'
import { cachedParsedSource } from '../inputs/parsed-sources.ts'
import type { KeyedCompile } from '../../driver/language.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import type { SharedHeaders } from '../../build/shared-manifests.ts'
import { HeaderHistory, withinSearchPath } from './header-history.ts'
import { mayRecordStyle, messageStylesOf, type MessageStyles } from './message-style.ts'
import { PlanningTurns } from './planning-turns.ts'

/** Variables by which gcc and clang run other programs, take further options or write further files. */
const STEERING = [
  ...['CXX_MODULE_MAPPER', 'GCC_COMPARE_DEBUG', 'GCC_EXTRA_DIAGNOSTIC_OUTPUT'],
  ...['DEPENDENCIES_OUTPUT', 'SUNPRO_DEPENDENCIES', 'CCC_OVERRIDE_OPTIONS', 'CL', 'SDKROOT'],
  ...['CC_PRINT_OPTIONS', 'CC_PRINT_HEADERS', 'CC_PRINT_PROC_STAT', 'CC_LOG_DIAGNOSTICS'],
]
/** Matches a CMake module map for a source that neither exports nor imports a module. */
const NO_MODULES = /^(?:\s*\$root\s.*)*\s*$/

const HIDDEN_DATA = /\/\.(?:[^/]*$|(?:ssh|gnupg|aws)\/)/
const OBJC_VARIABLES = ['OBJC_INCLUDE_PATH', 'OBJCPLUS_INCLUDE_PATH']

/** The memory for known files, beyond which a planner is replaced. */
const MEMORY_BYTES_MAX = 64 * 1024 * 1024
const DEEP_INCLUDES_MAX = 4_096

export interface PlanRequest {
  readonly context: Pick<Context, 'cwd' | 'env' | 'gone'>
  readonly command: CompileCommand
  /** The command line as it was given, with its response files. */
  readonly words: readonly string[]
  readonly responseFiles: readonly string[]
  readonly images: readonly Entry[]
  readonly cache: LocalCache
  readonly settings: CompileSettings
  /** Set if the checkout asks for a prefix map. */
  readonly prefixMap?: PrefixMap | undefined
  readonly sharedHeaders?: SharedHeaders
}

interface PlanOptions {
  readonly mayRelocate?: boolean
  /** Whether the job may have another locale and other colours than the user. */
  readonly mayShareStyle?: boolean
  readonly mayGuess?: boolean
  readonly presumedSinceMs?: number
  readonly history?: HeaderHistory
  /** Waits for a local CPU on which the preprocessor may run. */
  readonly acquireCpu?: () => Promise<Disposable | undefined>
}

export interface Plan extends KeyedCompile {
  readonly command: CompileCommand
  readonly toolchain: Toolchain
  readonly inputs: CheckedInputs
  /** Whether the scan was inconclusive and the preprocessor has not run, so that a job may lack a header. */
  readonly isTentative: boolean
  /** A secret that the compile reads, which makes its outputs secrets too. */
  readonly secret: string | undefined
  /** The modification times, in ms, that the job reproduces for clang's precompiled headers. */
  readonly times: ReadonlyMap<FileNode, number>
  /** The parts of the cache key that are not in the job. */
  readonly conditions: readonly unknown[]
  /** Whether the cache key includes the current date, for `__DATE__`. */
  readonly usesDate: boolean
  /** The local command line that produces the same diagnostics as the remote job. */
  readonly localWords: readonly string[]
  /** Whether mesh added an option for coloured diagnostics that the user's command did not have. */
  readonly addsColour: boolean
  readonly styles: MessageStyles
  readonly relocation: Relocation | undefined
  /** The working directory, as a real absolute path like `dependencyFile`. */
  readonly cwd: string
  readonly dependencyFile: string | undefined
  /** Latest change time of any input. */
  readonly changedAtMs: number
}

export class Planner {
  readonly #clock: Clock
  readonly #index: FileIndex
  readonly #toolchains: ToolchainCache
  readonly #turns = new PlanningTurns()
  /** The last entry of each file. Jobs that share the object also share its encoding. */
  readonly #entries = new WeakMap<
    FileNode,
    { readonly base: string | undefined; readonly entry: LayerEntry }
  >()
  /** The computed includes of compiles that have lacked one header after another. */
  readonly #deepIncludes = new BoundedMap<string, true>(DEEP_INCLUDES_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
    this.#index = new FileIndex(clock)
    this.#toolchains = new ToolchainCache(clock, this.#index)
  }

  get isFull(): boolean {
    return this.#index.memoryBytes > MEMORY_BYTES_MAX
  }

  /** Makes new objects with the computed includes of this plan run the preprocessor at once. */
  distrust({ inputs }: Plan): void {
    for (const text of inputs.unexpanded) this.#deepIncludes.set(text, true)
  }

  /**
   * Plans a compile. With `presumedSinceMs`, files checked after that time and an expired toolchain are not rechecked,
   * so the caller must verify both before it uses a result. Throws LocalOnly.
   */
  async plan(
    asked: PlanRequest,
    {
      mayRelocate = true,
      mayShareStyle = true,
      mayGuess = true,
      acquireCpu,
      presumedSinceMs = Infinity,
      history = new HeaderHistory(asked.cache, asked.context.cwd, asked.command),
    }: PlanOptions = {},
  ): Promise<Plan> {
    const { context, command, cache } = asked
    checkCommand(asked)
    await this.#index.refresh()
    const toolchain = await this.#toolchains.of(context, command, {
      cacheDirectory: asked.settings.directory,
      mayBeExpired: presumedSinceMs < Infinity,
    })
    if (toolchain.isWrapper && asked.images.length === 0)
      throw new LocalOnly(
        `${command.program} is or runs a wrapper, which may add options: name the compiler itself`,
      )
    if (
      toolchain.isClang &&
      command.language === 'assembler-with-cpp' &&
      command.form === 'source' &&
      command.hasDebugInfo
    )
      throw new LocalOnly('clang records its temporary directory in assembled debug information')
    const sourceBytes = this.#index.walk(this.#index.root, resolve(context.cwd, command.source))
      ?.node.size
    await this.#turns.take(sourceBytes ?? 0)
    const planWith = (answer?: PreprocessorFindings): Plan => ({
      ...this.#planWith(asked, { toolchain, answer, mayRelocate, mayShareStyle }),
      sourceBytes,
    })
    // Only the contents of presumed files are confirmed later, so times that are part of the key must be current.
    const mayBeTimed =
      toolchain.isClang && (command.output === 'header' || command.options.includes('-include-pch'))
    const guessWith = (answer?: PreprocessorFindings): Plan =>
      this.#index.presuming(mayBeTimed ? Infinity : presumedSinceMs, () => planWith(answer))
    const plan = guessWith()
    if (command.form === 'preprocessed') return plan
    const { isUnsure, mentionsClock, hasComputedTest, doubtful } = plan.inputs
    const mayPreprocess = isUnsure || mentionsClock || doubtful.length > 0
    if (!mayPreprocess && !hasComputedTest) return plan
    // An image could supply a header that a guess lacks, in another version than this machine's.
    const isGuessing = mayGuess && asked.images.length === 0
    const isDeep = plan.inputs.unexpanded.some((text) => this.#deepIncludes.has(text))
    if (isGuessing && isDeep) await learnFromTeam(asked, plan, history)
    const last = history.get()
    const isHard = last?.usesClock ?? isDeep
    if ((!mayPreprocess && asked.images.length === 0) || (isGuessing && !isHard)) {
      const guess = last?.headers.length
        ? guessWith({ headers: last.headers, files: [], assemblerInputs: [], clockMacros: [] })
        : plan
      if (!needsPreprocessor(guess)) return { ...guess, isTentative: true }
    }

    // Reuse the cached preprocessor result if it still leads to the same files.
    const answerKey = sha256(
      `${plan.key} ${context.cwd} ${doubtful.map(({ path }) => path).join()}`,
    )
    const [keyThen, text = 'null'] = cache.get('answer', answerKey)?.toString().split('\n') ?? []
    const earlier = PreprocessorFindings.safeParse(JSON.parse(text)).data
    const again = earlier && guessWith(earlier)
    const remember = ({ headers, clockMacros }: PreprocessorFindings): void =>
      history.set({ headers, usesClock: clockMacros.length > 0 })
    if (earlier !== undefined && again !== undefined && again.key === keyThen) {
      remember(earlier)
      return again
    }
    const cpu = await acquireCpu?.()
    const askedAtMs = this.#clock.wallMs()
    const answer = await runPreprocessor(context, command, toolchain.tracer).finally(() =>
      cpu?.[Symbol.dispose](),
    )
    remember(answer)
    await this.#index.refresh()
    const sure = planWith(answer)
    if (sure.changedAtMs > askedAtMs) throw new LocalOnly('an input changed during the compile')
    cache.set('answer', answerKey, Buffer.from(`${sure.key}\n${JSON.stringify(answer)}`))
    if (isUnsure && sure.localReason === undefined)
      asked.sharedHeaders?.add(scanKeyOf(plan), answer.headers)
    return sure
  }

  #planWith(
    asked: PlanRequest,
    how: {
      toolchain: Toolchain
      answer: PreprocessorFindings | undefined
      mayRelocate: boolean
      mayShareStyle: boolean
    },
  ): Plan {
    const { context, words, responseFiles, images, cache } = asked
    const { toolchain, answer } = how
    const { isClang, nativeCpu } = toolchain
    const headers = findPrecompiledHeaders(this.#index, asked.command, {
      cwd: context.cwd,
      builtIns: toolchain,
      digests: cache.digests,
    })
    const command = refined(asked.command, toolchain, headers.length > 0)
    const cwd = command.hasDebugInfo || !command.isPlain ? this.#spelledCwd(context) : context.cwd
    const written = [command.object, command.dependencyFile ?? command.object]
    const outputDirectories = [
      ...written.map((path) => dirname(path)),
      ...(command.isPlain ? [] : ['.', ...command.values.flatMap((path) => [dirname(path), path])]),
    ]
    const scanned = findInputs(this.#index, {
      command: {
        ...command,
        forced: [
          ...command.forced,
          ...headers.flatMap((one) => one.inputs.map(({ path }) => path)),
        ],
      },
      sources: [command.source],
      builtIns: toolchain,
      cwd,
      data: [
        ...responseFiles,
        ...command.inputValues,
        ...moduleProbesOf(command, toolchain),
        ...headers.map(({ path }) => path),
        ...profilesOf(command, { cwd, isClang }),
      ],
      replaced: command.output === 'header' && !isClang ? command.object : undefined,
      outputDirectories,
      reported: answer,
    })
    const inputs = withoutGuesses(
      this.#index,
      scanned,
      command.form === 'preprocessed'
        ? { files: [], assemblerInputs: [Buffer.from(command.source).toString('latin1')] }
        : answer,
    )
    if (inputs.dependsOnTimes)
      throw new LocalOnly('#pragma GCC dependency compares modification times')
    const timed = isClang ? timedFilesOf(this.#index, command, { inputs, headers }) : []
    const times = timed
      .map((one) => `${Math.floor(one.modifiedAtMs / 1000)} ${one.path}\n`)
      .join('')
    const realOf = (path: string): string | undefined => {
      const node = this.#index.walk(inputs.cwd, path)?.node
      return node?.kind === 'dir' ? node.path : undefined
    }
    const [object = '', dependencyFile] = written.map((path) => {
      const directory = realOf(dirname(path))
      if (directory === undefined) throw new LocalOnly(`the directory of ${path} does not exist`)
      return `${directory}/${path.slice(path.lastIndexOf('/') + 1)}`
    })
    if (inputs.nodes.values().some(({ path }) => path === object || path === dependencyFile))
      throw new LocalOnly('an output is also an input')

    const isTied = toolchainDependsOnCwd(command, toolchain.env)
    const toolchainNodes = this.#toolchains.nodesOf(toolchain, context.cwd, isTied)
    const obstacle =
      (!how.mayRelocate && 'a path in the output') ||
      (isTied && 'a relative path in PATH or to the compiler') ||
      (responseFiles.length > 0 && 'a response file')
    const { relocation, tie } = obstacle
      ? { relocation: undefined, tie: obstacle }
      : placementOf({ command, words, inputs, toolchainNodes, toolchain }, asked.prefixMap)
    const placed = new Map<FileNode, LayerEntry>()
    const place = (node: FileNode): LayerEntry => {
      const one = this.#place(node, { relocation, cache })
      placed.set(node, one)
      return one
    }
    const { system, project } = splitInputs(inputs, { relocation, isClang: toolchain.isClang })
    const tracer = this.#index.walk(this.#index.root, toolchain.tracer)?.node
    if (tracer === undefined) throw new LocalOnly(`${toolchain.tracer} is gone`)
    const toolchainLayer = layerOf([
      ...toolchainNodes.values().map(place),
      ...(nativeCpu?.specs === undefined
        ? []
        : [generatedFile(NATIVE_SPECS_IN_IMAGE, nativeCpu.specs)]),
    ])
    const addsColour = command.colour === 'addable'
    const localWords = addsColour ? [...words, '-fdiagnostics-color=always'] : words
    const clock = clockOf(context, toolchain, answer, this.#clock)
    const isStyleShared = how.mayShareStyle && !mayRecordStyle(command)
    const styles = messageStylesOf(context.env, toolchain, isStyleShared)
    const inJob = (word: string): string =>
      relocation === undefined ? word : word.replace(relocation.base, CANONICAL_PROJECT_DIRECTORY)
    const job = tracedBy(place(tracer), {
      ...(inputs.isUnsure && { script: TENTATIVE_SCRIPT }),
      words: [
        toolchain.program,
        ...localWords.slice(1).map(inJob),
        ...(nativeCpu?.words ?? []),
        // Without -c, gcc looks for its linker plug-in, which is not sent.
        ...(command.output === 'none' && !isClang ? ['-fno-use-linker-plugin'] : []),
      ],
      cwd: toRelocatedPath(cwd, relocation),
      env: {
        ...toolchain.env,
        ...clock.env,
        ...(times === '' ? {} : { MESH_TRACE_TIMES: TIMES_PATH_IN_IMAGE }),
        ...tracerEnvironment(words, inJob(command.source)),
        ...styles.ofJob,
      },
      outputDirectories: [...new Set(outputDirectories.flatMap((path) => realOf(path) ?? []))].map(
        (path) => toRelocatedPath(path, relocation) || '/',
      ),
      layers: [
        layerOf([
          ...project.map(place),
          ...(times === '' ? [] : [generatedFile(TIMES_PATH_IN_IMAGE, times)]),
        ]),
        layerOf(system.map(place)),
        toolchainLayer,
      ],
      images,
    })
    const secret = findSecret(asked, job, { project, inputs })
    const conditions = [clock.date, toolchain.check.expected]
    return {
      command,
      toolchain,
      job,
      index: this.#index,
      inputs,
      isTentative: false,
      secret,
      placed,
      times: new Map(timed.map((one) => [one, one.modifiedAtMs])),
      conditions,
      usesDate: (clock.date ?? clock.env) !== undefined,
      checkJob: tracedBy(place(tracer), {
        words: toolchain.check.words,
        cwd: isTied ? context.cwd : '/',
        env: { ...toolchain.env, LC_ALL: 'C', MESH_TRACE_DRIVER: '-###', MESH_TRACE_SOURCE: '' },
        outputDirectories: [],
        layers: [layerOf(isTied ? [{ path: context.cwd, kind: 'dir' }] : []), toolchainLayer],
        images,
      }),
      localWords,
      addsColour,
      styles,
      relocation,
      tie,
      cwd: inputs.cwd.path,
      object,
      dependencyFile: command.dependencyFile && dependencyFile,
      localReason:
        secret !== undefined
          ? `it reads ${secret}, which may be a secret`
          : clock.date === undefined
            ? (nativeReasonOf(command, toolchain, headers.length > 0) ?? sandboxClashOf(job))
            : 'it uses __DATE__',
      changedAtMs: [...inputs.nodes].reduce(
        (last, node) => (node.kind === 'dir' ? last : Math.max(last, node.changedAtMs)),
        0,
      ),
      key: cacheKeyOf(job, [conditions, styles.own]),
    }
  }

  /** Returns the working directory as a compiler records it: `$PWD`, if that refers to the same directory. */
  #spelledCwd({ cwd, env }: PlanRequest['context']): string {
    const { PWD = cwd } = env
    const isSame = PWD.startsWith('/') && this.#index.walk(this.#index.root, PWD)?.node.path === cwd
    if (!isSame || PWD === cwd) return cwd
    // Compile locally if `$PWD` is not normalized: the worker's shell would normalize it, changing the recorded path.
    if (PWD !== resolve(PWD)) throw new LocalOnly(`PWD is ${PWD}, which is not a plain path`)
    return PWD
  }

  #place(
    node: FileNode,
    { relocation, cache }: { relocation: Relocation | undefined; cache: LocalCache },
  ): LayerEntry {
    const last = this.#entries.get(node)
    if (
      last?.entry.kind === 'file' &&
      last.base === relocation?.base &&
      last.entry.digest === node.digest &&
      last.entry.executable === node.isExecutable
    )
      return last.entry
    const path = toRelocatedPath(node.path, relocation)
    if (node.kind === 'dir') return { path, kind: 'dir' }
    if (node.kind === 'link') return { path, kind: 'link', target: this.#index.targetOf(node) }
    const digest = this.#index.digestOf(node, cache.digests)
    const entry: LayerEntry = {
      path,
      kind: 'file',
      digest,
      size: node.size,
      executable: node.isExecutable,
      from: node.path,
    }
    this.#entries.set(node, { base: relocation?.base, entry })
    return entry
  }
}

/** `plan` has only the headers of the scan, so that all machines get the same key. */
const scanKeyOf = ({ job, conditions }: Plan): Digest => cacheKeyOf(job, conditions)

/** Gives an object without a history the headers that another machine's preprocessor has found. Returns whether it did. */
export async function learnFromTeam(
  { sharedHeaders }: PlanRequest,
  plan: Plan,
  history: HeaderHistory,
): Promise<boolean> {
  if (history.get() !== undefined) return false
  return history.add(withinSearchPath((await sharedHeaders?.find(scanKeyOf(plan))) ?? []))
}

/** Only the local preprocessor may release a private file. A source that itself mentions the date probably uses it. */
function needsPreprocessor({ inputs, index, command }: Plan): boolean {
  const source = index.walk(inputs.cwd, command.source)?.node
  const mentionsClock = source && cachedParsedSource(source)?.directives.mentionsClock
  return inputs.needsPreprocessor || inputs.doubtful.length > 0 || mentionsClock === true
}

/** Throws LocalOnly if the command or its environment prevents remote compilation. */
function checkCommand({ context: { cwd, env }, command }: PlanRequest): void {
  const { localReason, options, object, dependencyFile = object } = command
  if (localReason !== undefined) throw new LocalOnly(localReason)
  const steering = command.language.startsWith('objective')
    ? [...STEERING, ...OBJC_VARIABLES]
    : STEERING
  const variable = steering.find((name) => (env[name] ?? '') !== '')
  if (variable !== undefined) throw new LocalOnly(`${variable} is set`)
  if (command.output !== 'scan' && enablesModules(command)) {
    const map = options.findLast((option) => option.startsWith('-fmodule-mapper='))?.split('=')[1]
    const text = map === undefined ? undefined : readSmallTextFile(resolve(cwd, map))
    if (text === undefined || !NO_MODULES.test(text)) throw new LocalOnly('it uses modules')
  }
  // Run locally if an output path is a symlink or directory: the compiler would write through it or report an error.
  for (const path of [object, dependencyFile])
    if (lstatSync(resolve(cwd, path), { throwIfNoEntry: false })?.isFile() === false)
      throw new LocalOnly(`${path} is not a regular file`)
  if (/[\n\uFFFD]/.test(cwd + object + dependencyFile))
    throw new LocalOnly('a path has a line break or is not UTF-8')
}

function findSecret(
  { context, settings }: PlanRequest,
  { words, layers }: CompileJob,
  { project, inputs }: { readonly project: readonly FileNode[]; readonly inputs: CheckedInputs },
): string | undefined {
  const secrets = secretValuesOf(context)
  return (
    findValueIn(secrets, words) ??
    inputs.doubtful.find((file) => HIDDEN_DATA.test(file.path) && inputs.nodes.has(file))?.path ??
    findSecretOutput(settings, layers[0]?.entries ?? []) ??
    findFileWith(secrets, project)?.path
  )
}

const enablesModules = ({ options }: CompileCommand): boolean =>
  options.some((option) => /^-fmodules(?:-ts)?$/.test(option))

/** With modules enabled, gcc 16 looks for this header, to see whether a header unit can replace a standard header. */
const moduleProbesOf = (command: CompileCommand, { searchDirectories }: Toolchain): string[] =>
  enablesModules(command)
    ? [...command.includeDirectories, ...command.systemDirectories, ...searchDirectories].map(
        (one) => `${one}/bits/stdc++.h`,
      )
    : []

const recordsCommand = (command: CompileCommand): boolean =>
  recordingOptionOf(command) !== undefined

/** Corrects the properties of a command that depend on the compiler or on files. */
function refined(
  command: CompileCommand,
  { isClang, plugins }: Toolchain,
  usesPrecompiled: boolean,
): CompileCommand {
  // clang warns that a colour option is unused when it only assembles.
  const onlyAssembles = command.language === 'assembler-with-cpp' && command.form === 'preprocessed'
  // A plug-in may record any option. Fedora's annobin records only those for hardening.
  const mayRecordColour =
    plugins.some((path) => !path.endsWith('annobin.so')) ||
    (isClang && (onlyAssembles || command.output === 'header' || recordsCommand(command)))
  return {
    ...command,
    isPlain: command.isPlain && !usesPrecompiled,
    colour: command.colour === 'addable' && mayRecordColour ? 'recorded' : command.colour,
  }
}

/** Returns a reason if the compile targets this machine's CPU, and a worker cannot give the same bytes. */
function nativeReasonOf(
  command: CompileCommand,
  { isClang, nativeCpu, isConfiguredNative }: Toolchain,
  usesPrecompiled: boolean,
): string | undefined {
  if (!isConfiguredNative && nativeOptionsOf(command).length === 0) return undefined
  const wouldDiffer =
    nativeCpu === undefined ||
    (isClang && (recordsCommand(command) || command.options.includes('-target-feature'))) ||
    (nativeCpu.repeatsFeatures === true && (usesPrecompiled || command.output === 'header'))
  return isConfiguredNative || wouldDiffer ? 'it targets the CPU of this machine' : undefined
}

/**
 * Splits the inputs into project and system layers. A system header identical to a project file joins the project's
 * layer: clang identifies files by inode, and duplicates get separate inodes only within one layer.
 */
function splitInputs(
  { nodes, systemDirectories }: Inputs,
  {
    relocation,
    isClang,
  }: { readonly relocation: Relocation | undefined; readonly isClang: boolean },
): { readonly system: FileNode[]; readonly project: FileNode[] } {
  const isOfSystem = (path: string): boolean =>
    (relocation === undefined || !isInside(path, relocation.base)) &&
    systemDirectories.some((directory) => isInside(path, directory.path))
  const { system = [], project = [] } = Object.groupBy(nodes, ({ path }) =>
    isOfSystem(path) ? 'system' : 'project',
  )
  if (!isClang) return { system, project }
  const digests = new Set(project.map((file) => cachedParsedSource(file)?.digest))
  digests.delete(undefined)
  const { equal = [], other = [] } = Object.groupBy(system, (file) =>
    digests.has(cachedParsedSource(file)?.digest) ? 'equal' : 'other',
  )
  return { system: other, project: [...project, ...equal] }
}

/** Handles clock macros as ccache does: results with `__DATE__` are valid for one day; `__TIME__` prevents caching. */
function clockOf(
  { env }: PlanRequest['context'],
  { knowsSourceDateEpoch }: Toolchain,
  answer: PreprocessorFindings | undefined,
  clock: Clock,
): { readonly env?: Readonly<Record<string, string>>; readonly date?: string } {
  const macros = answer?.clockMacros ?? []
  if (macros.length === 0) return {}
  const epoch = env['SOURCE_DATE_EPOCH']
  if (macros.includes('__TIMESTAMP__')) throw new LocalOnly('it uses __TIMESTAMP__')
  if (epoch !== undefined && knowsSourceDateEpoch) return { env: { SOURCE_DATE_EPOCH: epoch } }
  if (macros.includes('__TIME__')) throw new LocalOnly('it uses __TIME__')
  return { date: `${new Date(clock.wallMs()).toDateString()} ${epoch}` }
}
