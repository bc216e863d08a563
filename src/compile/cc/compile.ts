/** The steps of a compile by gcc or clang, as the driver calls them. */
import { readFileSync } from 'node:fs'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { LocalCompileResult } from '../build/build.ts'
import {
  OutdatedPlanError,
  type CacheableResult,
  type FindResult,
  type RecalledHit,
  type Language,
  type LanguageDeps,
} from '../driver/language.ts'
import type { CompileDescription } from '../driver/miss-reason.ts'
import { UNCHECKED_MS_MAX, type FileNode } from '../inputs/file-index.ts'
import type { SplitKey } from '../job/manifest.ts'
import type { RecordedResult } from '../job/object-record.ts'
import type { Result } from '../job/result.ts'
import { listSecretOutput } from '../job/secret-outputs.ts'
import { withoutLaunchers } from '../local/launcher-path.ts'
import { parseTrace, type Trace } from '../trace/trace.ts'
import { runTraced, type TracedCompilerOutput } from '../trace/tracer.ts'
import {
  writeCompileOutputs,
  PathDependentResultError,
  StyleDependentResultError,
  printCompilerOutput,
  packLocalCompileResult,
} from './job/deliver.ts'
import type { PlanRequest } from './job/frame.ts'
import type { Plan } from './job/plan.ts'
import { findSecret, hasChangedSince, learnFromTeam, Planner } from './job/planner.ts'
import { recordOf, type Proof } from './job/recall.ts'
import { CANONICAL_PROJECT_DIRECTORY } from './job/relocation.ts'
import { splitKeyOf } from './job/split-key.ts'
import { findTraceMismatch } from './job/verify.ts'
import { HeaderHistory, headersLackedBy } from './job/header-history.ts'
import type { LocalRunTerms } from '../build/placement.ts'
import type { UncachedReason } from '../local/local-reason.ts'

/** After this many jobs that lacked a header, the next such job makes the local preprocessor find them all. */
const LEARNING_JOBS_MAX = 2
/** How often a record is checked before its compile is planned, if each check is followed by a wait. */
const RECALLS_MAX = 3

/** Shared by all compiles of the process, usually the resident client. */
let planner: Planner | undefined

export class CcCompile implements Language<Plan> {
  readonly #deps: LanguageDeps & PlanRequest
  readonly #proofs = new WeakMap<Result, Proof>()
  readonly #planner: Planner
  readonly #history: HeaderHistory
  /** The epoch of the index when the compile arrived, until its first plan. */
  #arrival: number | undefined
  #mayRelocate = true
  #mayShareStyle: boolean
  #mayGuess: boolean
  /** A local run has a CPU, on which its preprocessor runs too. */
  #hasCpu = false
  #learntCount = 0
  /** The plan of the last local run, if that has all files which the run has read. */
  #hashedPlan: Plan | undefined

  constructor(deps: LanguageDeps & PlanRequest) {
    if (planner === undefined || planner.isFull) planner = new Planner(deps.context.clock)
    // The launchers' directories have links to the assembler, which are at another path for each user.
    const { env } = deps.context
    const value = { ...env, PATH: env['PATH'] && withoutLaunchers(env['PATH']) }
    this.#deps = { ...deps, context: Object.create(deps.context, { env: { value } }) }
    this.#planner = planner
    this.#history = new HeaderHistory(deps.record())
    this.#arrival = planner.epoch
    this.#mayGuess = !deps.settings.isLocal
    this.#mayShareStyle = !deps.settings.isLocal || env['GCC_COLORS'] === undefined
  }

  async recall(find: FindResult, triesLeft = RECALLS_MAX): Promise<RecalledHit | undefined> {
    const { context, record, images } = this.#deps
    const { results } = record()
    if (results.length === 0 || images.length > 0 || triesLeft === 0) return undefined
    const arrival = this.#arrival ?? this.#planner.epoch
    for (const recalled of await this.#planner.recall(this.#deps, results, arrival)) {
      const { entry, files, localWords, object } = recalled
      const checkedAtMs = context.clock.nowMs()
      const result = await find(entry.key)
      // After a wait for the mesh's stamp, the files need another check.
      if (context.clock.nowMs() - checkedAtMs > UNCHECKED_MS_MAX) {
        this.#arrival = this.#planner.epoch
        return await this.recall(find, triesLeft - 1)
      }
      if (result === undefined) continue
      const trace = {
        removed: entry.removed,
        get read() {
          return parseTrace(result.trace).read
        },
      }
      try {
        await writeCompileOutputs(context, recalled, result, trace)
      } catch (error) {
        if (error instanceof StyleDependentResultError) return undefined
        throw error
      }
      // The environment may have gained a secret. No job takes a native object as an input.
      const secret = result.files.values().some((bytes) => bytes.toString('latin1', 1, 4) === 'ELF')
        ? undefined
        : (entry.secret ?? findSecret(this.#deps, localWords, files))
      this.#listIfSecret({ secret, object })
      const tie = entry.tie === undefined ? undefined : { text: entry.tie, id: entry.tieId }
      return { cpuMs: result.cpuMs, tie }
    }
    return undefined
  }

  plan(presumedSinceMs = Infinity): Promise<Plan> {
    const { localLimiter, context } = this.#deps
    const arrival = this.#arrival ?? this.#planner.epoch
    this.#arrival = undefined
    return this.#planner.plan(this.#deps, {
      arrival,
      acquireCpu: async () => (this.#hasCpu ? undefined : await localLimiter.acquire(context.gone)),
      mayShareStyle: this.#mayShareStyle,
      mayRelocate: this.#mayRelocate,
      mayGuess: this.#mayGuess,
      history: this.#history,
      presumedSinceMs,
    })
  }

  async confirm(plan: Plan): Promise<Plan> {
    if (!plan.isTentative) return plan
    this.#mayGuess = false
    return await this.plan()
  }

  /** Returns whether a new plan may have what the job of this one lacked. */
  async #learn(plan: Plan, trace: Trace, { stderr }: Result): Promise<boolean> {
    if (!plan.isTentative) return false
    if (this.#learntCount >= LEARNING_JOBS_MAX) this.#planner.distrust(plan)
    else if (
      (await learnFromTeam(this.#deps, plan, this.#history)) ||
      this.#history.add(headersLackedBy(plan, trace, stderr))
    ) {
      this.#learntCount += 1
      if ((await this.plan()).key !== plan.key) return true
    }
    return (await this.confirm(plan)).key !== plan.key
  }

  describe({ localWords, job, relocation, toolchain, cwd, styles }: Plan): CompileDescription {
    const [project = '', system, programs] = job.layers.map(({ text }) => text)
    const base = relocation?.base
    return {
      words: localWords,
      env: { ...job.env, ...styles.own },
      compiler: `${programs}${toolchain.check.expected}`,
      files: `${base === undefined ? project : project.replaceAll(CANONICAL_PROJECT_DIRECTORY, base)}${system}`,
      cwd,
      project: base ?? cwd,
    }
  }

  splitKey(plan: Plan): SplitKey | undefined {
    return splitKeyOf(plan, (result) => {
      if (!this.#proofs.has(result)) this.#verify(plan, result, parseTrace(result.trace), true)
      return this.#proofs.get(result)?.used
    })
  }

  #verify(
    plan: Plan,
    result: Result,
    trace: Trace,
    isHermetic: boolean,
  ): UncachedReason | undefined {
    const proof = {
      trace,
      used: new Set<FileNode>(),
      nodes: new Set<FileNode>(),
      absent: new Map(),
    }
    const mismatch = plan.index.witnessing(proof, () =>
      findTraceMismatch(
        plan,
        { ...proof, outputs: result.files, isHermetic },
        this.#deps.context.env,
      ),
    )
    if (mismatch === undefined) this.#proofs.set(result, proof)
    return mismatch
  }

  async deliver(plan: Plan, result: Result): Promise<UncachedReason | undefined> {
    const { context } = this.#deps
    const trace = parseTrace(result.trace)
    const mismatch = this.#verify(plan, result, trace, true)
    if (mismatch !== undefined && (await this.#learn(plan, trace, result)))
      throw new OutdatedPlanError()
    if (mismatch !== undefined) return mismatch
    if (plan.isTentative) this.#history.keepUsed(trace)
    const entry = this.#entryOf(plan, result)
    try {
      await writeCompileOutputs(context, plan, result, trace)
      this.#listIfSecret(plan)
      if (entry !== undefined) this.#deps.record().add(entry)
      return undefined
    } catch (error) {
      if (error instanceof PathDependentResultError) this.#mayRelocate = false
      else if (error instanceof StyleDependentResultError) this.#mayShareStyle = false
      else throw error
      throw new OutdatedPlanError()
    }
  }

  async runLocally(
    guess: Plan,
    signal: AbortSignal,
    { isBackground }: LocalRunTerms,
  ): Promise<TracedCompilerOutput | undefined> {
    const { cwd, env, stderr } = this.#deps.context
    this.#hasCpu = true
    // Only the original command can record a terminal's colours. It is not traced, so its secrets must be known first.
    const needsTerminal = guess.command.colour === 'recorded' && stderr.isTty
    const plan = (this.#hashedPlan = needsTerminal ? await this.confirm(guess) : guess)
    signal.throwIfAborted()
    if (needsTerminal && plan.secret === undefined) return undefined
    const printed = await runTraced(
      { cwd, env: { ...env, MESH_TRACE_OUTPUTS: '1' }, gone: signal, isBackground },
      plan.localWords,
      {
        tracer: plan.toolchain.tracer,
        source: plan.command.source,
      },
    )
    if (plan.isTentative && printed?.code === 0 && !this.#hasPredictedInputs(plan, printed)) {
      // The compiler has read files that were neither hashed before it started nor searched for secrets.
      this.#hashedPlan = undefined
      this.#planner.distrust(plan)
      this.#listIfSecret(await this.confirm(plan))
    } else this.#listIfSecret(plan)
    return printed
  }

  #hasPredictedInputs(plan: Plan, printed: TracedCompilerOutput): boolean {
    const result = packLocalCompileResult(plan, printed)
    return result !== undefined && !this.#verify(plan, result, parseTrace(printed.trace), false)
  }

  /** Call it right after the verification, since the proof refers to live entries of the file index, which a refresh changes. */
  #entryOf(plan: Plan, result: Result): RecordedResult | undefined {
    const proof = this.#proofs.get(result)
    return proof && recordOf(plan, result, proof)
  }

  #listIfSecret({ secret, object }: Pick<Plan, 'secret' | 'object'>): void {
    const bytes = secret === undefined ? undefined : ifAccessible(() => readFileSync(object))
    if (bytes !== undefined) listSecretOutput(this.#deps.settings, bytes)
  }

  /** A local compile is cached if its traced file accesses match the predicted inputs, and those are unchanged. */
  async pack(_: Plan, compiled: LocalCompileResult): Promise<CacheableResult> {
    const plan = this.#hashedPlan
    if (plan === undefined) return { mismatch: undefined }
    const result = packLocalCompileResult(plan, compiled)
    const after = result && (await this.plan().catch(() => undefined))
    if (!result || after?.key !== plan.key || hasChangedSince(after, compiled.startWallMs))
      return { mismatch: undefined }
    const mismatch = this.#verify(after, result, parseTrace(compiled.trace), false)
    if (mismatch !== undefined) return { mismatch }
    const entry = this.#entryOf(after, result)
    if (entry !== undefined) this.#deps.record().add(entry)
    return { key: plan.key, result }
  }

  print(plan: Plan, printed: Pick<Result, 'stdout' | 'stderr'>): Promise<void> {
    return printCompilerOutput(this.#deps.context, plan, printed)
  }
}
