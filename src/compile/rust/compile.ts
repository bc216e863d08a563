/** The steps of a compile by rustc, as the driver calls them. */
import { readFileSync } from 'node:fs'
import { PLUGIN_TRACER } from '../../install/tracers.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { LocalCompileResult } from '../build/build.ts'
import type { LocalRunTerms } from '../build/placement.ts'
import {
  OutdatedPlanError,
  type CacheableResult,
  type Language,
  type LanguageDeps,
} from '../driver/language.ts'
import type { CompileDescription } from '../driver/miss-reason.ts'
import { FileIndex, type FileNode } from '../inputs/file-index.ts'
import { layerOf } from '../job/derivation.ts'
import type { Result } from '../job/result.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because, type CachedReason } from '../local/local-reason.ts'
import { replaceFile } from '../local/replace-file.ts'
import { parseTrace, pluginTraceOf } from '../trace/trace.ts'
import { findTracer, runTraced, type TracedCompilerOutput } from '../trace/tracer.ts'
import type { RustCommand } from './inputs/command.ts'
import { findSecretAmong, markOutputs, unmarkOutputs } from './inputs/secrets.ts'
import { findToolchain } from './inputs/toolchain.ts'
import { localEnvironment } from './inputs/variables.ts'
import {
  loadExtraInputs,
  NO_EXTRA_INPUTS,
  saveExtraInputs,
  unitKeyOf,
  withMore,
  type ExtraInputs,
} from './job/extra-inputs.ts'
import { announcedIn, isOutput, metadataNoticeEnd, moved } from './job/outputs.ts'
import { planRustCompile, type RustPlan } from './job/plan.ts'
import { verify } from './job/verify.ts'

/** A macro may stop at each file that a job lacks. After this many jobs, a local compile finds the rest at once. */
const JOBS_MAX = 3
const REAL_PATHS: ExtraInputs = { ...NO_EXTRA_INPUTS, needsRealPaths: true }
const METADATA_CHANGED =
  'error: mesh had to compile this crate a second time, and its metadata changed; run cargo again (MESH0406)\n'

/** Once cargo has the metadata, the driver runs the announced plan here instead of the original command, and caches it. */
class AfterMetadata extends LocalOnly<CachedReason> {}

/** Shared by all compiles of the process, usually the resident client. */
let sharedIndex: FileIndex | undefined

export class RustCompile implements Language<RustPlan> {
  announced: RustPlan | undefined
  readonly deliverEarly: Language<RustPlan>['deliverEarly']
  readonly #deps: LanguageDeps & { readonly command: RustCommand }
  readonly #unit: Digest
  #extra: ExtraInputs
  #jobCount = 0
  #cachedReason: CachedReason | undefined
  /** The digest of the metadata that cargo was told about. */
  #metadata: Digest | undefined

  constructor(deps: LanguageDeps & { readonly command: RustCommand }) {
    this.#deps = deps
    this.#unit = unitKeyOf(deps.command, deps.context)
    this.#extra = loadExtraInputs(deps.cache, this.#unit)
    if (deps.command.isPipelined)
      this.deliverEarly = (plan, result) => this.#deliverMetadata(plan, result)
  }

  async plan(presumedSinceMs = Infinity): Promise<RustPlan> {
    const { context, command, cache, settings } = this.#deps
    if (command.uncachedReason !== undefined) throw new LocalOnly(command.uncachedReason)
    const index = (sharedIndex ??= new FileIndex(context.clock))
    const { directory } = settings
    const [tracer] = await Promise.all([findTracer(directory, PLUGIN_TRACER), index.refresh()])
    const probe = {
      cwd: context.cwd,
      env: localEnvironment(context.env),
      index,
      cache,
      tracer,
      directory,
    }
    const compiler = await findToolchain({ ...probe, command: { ...command, links: false } })
    const tools = command.links ? await findToolchain({ ...probe, command }) : compiler
    const plan = index.presuming(presumedSinceMs, () =>
      planRustCompile({ ...this.#deps, index, tracer, compiler, tools, extra: this.#extra }),
    )
    // The mark must be there even if the original command runs after all.
    if (plan.inheritedSecret !== undefined) markOutputs(command, plan.inheritedSecret)
    return { ...plan, cachedReason: plan.cachedReason ?? this.#cachedReason }
  }

  describe({ localWords, variables, job, inputs, placed, withheld }: RustPlan): CompileDescription {
    const { cwd } = this.#deps.context
    return {
      words: localWords,
      env: Object.fromEntries(
        Object.entries(variables).map(([name, value]) => [name, sha256(value)]),
      ),
      hidesValues: true,
      compiler: job.layers
        .slice(1)
        .map(({ text }) => text)
        .join(''),
      files: layerOf([...inputs.nodes].flatMap((node) => placed.get(node) ?? []).concat(withheld))
        .text,
      cwd,
      project: cwd,
    }
  }

  async deliver(plan: RustPlan, shared: Result): Promise<CachedReason | undefined> {
    const secret = this.#markSecret(plan, shared.trace)
    const { uncacheable, lacking, hasFailed } = verify(plan, shared, this.#deps.context)
    if (uncacheable !== undefined) throw new LocalOnly(uncacheable)
    const result = lacking || hasFailed ? undefined : moved(plan, shared, 'here')
    if (result !== undefined) {
      if (!this.#keepsMetadata(result.files.get(metadataPathOf(plan))))
        throw new AfterMetadata(because('changedMetadata'))
      this.#write(plan, result)
      if (secret === undefined) unmarkOutputs(plan.command)
      await this.print(plan, result)
      return undefined
    }
    const unforeseen = lacking && because('unforeseenCrateInput', lacking.first)
    const reason = unforeseen ?? because('crateFailedOnMesh')
    if (this.#cachedReason !== undefined) return reason
    // A job misses a file that it has if it looks for the file by its real path.
    const hasLearned = lacking
      ? this.#learn(lacking) || this.#learn(REAL_PATHS)
      : !hasFailed && this.#learn(REAL_PATHS)
    if (this.announced !== undefined) throw new AfterMetadata(unforeseen ?? because('realPaths'))
    if (!hasLearned || (this.#jobCount += 1) === JOBS_MAX) this.#cachedReason = reason
    throw new OutdatedPlanError()
  }

  async runLocally(
    plan: RustPlan,
    signal: AbortSignal,
    { claim, isBackground }: LocalRunTerms,
  ): Promise<TracedCompilerOutput | undefined> {
    const { context, command } = this.#deps
    const readMetadata = (): Buffer | undefined =>
      ifAccessible(() => readFileSync(metadataPathOf(plan)))
    const isRepeated = this.announced !== undefined
    let stderr = Buffer.alloc(0)
    const onStderr = (piece: Buffer, readTrace: () => Buffer): void => {
      if (this.announced !== undefined || !command.isPipelined) return
      stderr = Buffer.concat([stderr, piece])
      // A failed write means that cargo is gone, which also aborts the compile.
      if (metadataNoticeEnd(stderr) > 0 && claim())
        this.#announce(plan, { stderr, trace: readTrace() }, readMetadata()).catch(() => undefined)
    }
    const env = { ...localEnvironment(context.env), ...plan.tracerEnv }
    const printed = await runTraced(
      { cwd: context.cwd, env, gone: signal, isBackground },
      plan.localWords,
      {
        tracer: plan.tracer,
        source: '',
        onStderr,
      },
    )
    if (printed && this.#markSecret(plan, printed.trace) === undefined && printed.code === 0)
      unmarkOutputs(command)
    if (printed?.code === 0 && isRepeated && !this.#keepsMetadata(readMetadata()))
      return { ...printed, code: 1, stderr: Buffer.from(METADATA_CHANGED) }
    // After an announcement the driver cannot fall back to the original command, which would show a fatal signal.
    if (printed?.code !== null || this.announced === undefined) return printed
    return {
      ...printed,
      code: 1,
      stderr: Buffer.concat([printed.stderr, Buffer.from('error: a signal ended rustc\n')]),
    }
  }

  /** A local compile has seen all files, so its result is stored under the key that has all that it used. */
  async pack(first: RustPlan, compiled: LocalCompileResult): Promise<CacheableResult> {
    try {
      const local = {
        ...compiled,
        files: new Map(announcedIn(compiled.stderr).map((path) => [path, readFileSync(path)])),
      }
      let plan = await this.plan()
      if (plan.key !== first.key) return { mismatch: undefined }
      if (this.#extra !== NO_EXTRA_INPUTS) {
        // Forget the inputs that the crate no longer uses: a secret among them would keep it local.
        saveExtraInputs(
          this.#deps.cache,
          this.#unit,
          (this.#extra = { ...NO_EXTRA_INPUTS, asked: this.#extra.asked }),
        )
        plan = await this.plan()
      }
      for (;;) {
        const { uncacheable, lacking } = verify(plan, local, this.#deps.context)
        if (uncacheable !== undefined) return { mismatch: uncacheable }
        if (plan.inputs.nodes.values().some((node) => this.#wasEdited(plan, node, compiled)))
          return { mismatch: undefined }
        const result = lacking ? undefined : moved(plan, local, 'job')
        if (result !== undefined) return { key: plan.key, result }
        if (!this.#learn(lacking ?? REAL_PATHS))
          return { mismatch: lacking && because('unforeseenInput', lacking.first) }
        plan = await this.plan()
      }
    } catch (error) {
      if (error instanceof LocalOnly) return { mismatch: error.reason }
      throw error
    }
  }

  async print(
    _plan: RustPlan,
    { stdout, stderr }: Pick<Result, 'stdout' | 'stderr'>,
  ): Promise<void> {
    const { context } = this.#deps
    if (stdout.byteLength > 0) await context.stdout.write(stdout)
    await context.stderr.write(stderr.subarray(this.announced ? metadataNoticeEnd(stderr) : 0))
  }

  /** Marks the outputs if the compile has asked for a secret, and returns that. Call it before cargo can use them. */
  #markSecret(
    { command, roots, relocation, inheritedSecret, foreseen }: RustPlan,
    log: Buffer,
  ): string | undefined {
    const own = parseTrace(log)
    const { variables, read, missing } = pluginTraceOf(own)
    const known = new Set(foreseen.values().map(({ path }) => path))
    const paths = [...own.read, ...read, ...missing].map(relocation.toHere)
    const secret =
      inheritedSecret ?? findSecretAmong({ variables, paths, roots, known }, this.#deps.context)
    if (secret !== undefined) markOutputs(command, secret)
    return secret
  }

  #wasEdited(
    { inputs, portable }: RustPlan,
    node: FileNode,
    { startWallMs }: LocalCompileResult,
  ): boolean {
    const isListed = (): boolean =>
      this.#extra.listed.some((path) => inputs.find(portable.toHere(path)) === node)
    return node.changedAtMs > startWallMs && (node.kind !== 'dir' || isListed())
  }

  /** Returns whether anything was new. */
  #learn(more: ExtraInputs): boolean {
    const all = withMore(this.#extra, more)
    if (all !== undefined) saveExtraInputs(this.#deps.cache, this.#unit, (this.#extra = all))
    return all !== undefined
  }

  async #deliverMetadata(plan: RustPlan, shared: Result): Promise<void> {
    const { uncacheable, lacking } = verify(plan, shared, this.#deps.context)
    const result = (uncacheable ?? lacking) ? undefined : moved(plan, shared, 'here')
    if (result === undefined) return
    this.#write(plan, result)
    await this.#announce(plan, result, result.files.get(metadataPathOf(plan)))
  }

  async #announce(
    plan: RustPlan,
    { stderr, trace }: Pick<Result, 'stderr' | 'trace'>,
    metadata: Buffer | undefined,
  ): Promise<void> {
    if (this.#markSecret(plan, trace) === undefined) unmarkOutputs(plan.command)
    this.announced = plan
    this.#metadata = metadata && sha256(metadata)
    await this.#deps.context.stderr.write(stderr.subarray(0, metadataNoticeEnd(stderr)))
  }

  /** Dependent crates are already being compiled against announced metadata. A job that ran twice may have other bytes. */
  #keepsMetadata(bytes: Buffer | undefined): boolean {
    return this.announced === undefined || (bytes !== undefined && sha256(bytes) === this.#metadata)
  }

  #write(plan: RustPlan, { files, stderr }: Result): void {
    const foreign = files.keys().find((path) => !isOutput(plan, path))
    if (foreign !== undefined) throw new LocalOnly(because('undeclaredOutput', foreign))
    if (files.size === 0 || !announcedIn(stderr).every((path) => files.has(path)))
      throw new LocalOnly(because('noObject'))
    for (const [path, bytes] of files)
      if (this.announced === undefined || path !== metadataPathOf(plan))
        replaceFile(
          this.#deps.context,
          path,
          bytes,
          /\.(?:d|rmeta|rlib|a)$/.test(path) ? 0o666 : 0o777,
        )
  }
}

const metadataPathOf = ({ command }: RustPlan): string =>
  `${command.outDirectory}/lib${command.stem}.rmeta`
