/** The steps of a run of clang-tidy, as the driver calls them. */
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { findProgram } from '../../io/fs/find-program.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { LocalCompileResult } from '../build/build.ts'
import type { LocalRunTerms } from '../build/placement.ts'
import { latin1 } from '../cc/inputs/directives.ts'
import { HeaderHistory } from '../cc/job/header-history.ts'
import { findTraceMismatch } from '../cc/job/verify.ts'
import {
  OutdatedPlanError,
  type CacheableResult,
  type Language,
  type LanguageDeps,
} from '../driver/language.ts'
import type { CompileDescription } from '../driver/miss-reason.ts'
import type { FileNode } from '../inputs/file-index.ts'
import { layerOf } from '../job/derivation.ts'
import type { Result } from '../job/result.ts'
import { withoutLaunchers } from '../local/launcher-path.ts'
import { LocalOnly } from '../local/local-only.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'
import { parseTrace, type Trace } from '../trace/trace.ts'
import { runTraced, type TracedCompilerOutput } from '../trace/tracer.ts'
import type { TidyCommand } from './command.ts'
import { absoluteIn, DATABASE } from './database.ts'
import { findMissingInput, inPrintedOrder } from './findings.ts'
import { JOB_FIXES, sourceNamesOf, TidyPlanner, type TidyPlan, type TidyRequest } from './plan.ts'

/** Each run gets this as `USER`, so that users share results. A fix for a TODO comment has the name. */
const ANY_USER = 'mesh_user_7c1e5b09'
const PLAIN_USER = /^[\w.@-]*$/

/** Shared by all checks of the process, usually the resident client. */
let planner: TidyPlanner | undefined

export class TidyCheck implements Language<TidyPlan> {
  exitCode: number | undefined
  readonly #deps: LanguageDeps
  readonly #command: TidyCommand
  readonly #planner: TidyPlanner
  readonly #user: string | undefined
  /** The plan whose result from a cache or a worker does not hold here. */
  #refused: { readonly key: Digest; readonly reason: UncachedReason } | undefined
  #localResult: Result | undefined

  constructor(deps: LanguageDeps, command: TidyCommand) {
    if (planner === undefined || planner.isFull) planner = new TidyPlanner(deps.context.clock)
    const { env } = deps.context
    this.#user = env['USER'] ?? env['USERNAME']
    const value = {
      ...env,
      PATH: env['PATH'] && withoutLaunchers(env['PATH']),
      USER: this.#user === undefined ? undefined : ANY_USER,
    }
    this.#deps = { ...deps, context: Object.create(deps.context, { env: { value } }) }
    this.#command = command
    this.#planner = planner
  }

  async plan(): Promise<TidyPlan> {
    const plan = await this.#planner.plan(this.#request())
    const mismatch = this.#refused?.key === plan.key ? this.#refused.reason : undefined
    return { ...plan, mismatch }
  }

  #request(): TidyRequest {
    const { context, images } = this.#deps
    const { program, uncachedReason } = this.#command
    if (uncachedReason !== undefined) throw new LocalOnly(uncachedReason)
    if (images.length > 0) throw new LocalOnly(because('tidyImage'))
    if (!PLAIN_USER.test(this.#user ?? '')) throw new LocalOnly(because('unusualUser'))
    try {
      const path = context.env['PATH'] ?? '/usr/bin:/bin'
      const found = resolve(context.cwd, findProgram(program, { path, cwd: context.cwd }))
      return { ...this.#deps, command: { ...this.#command, program: found } }
    } catch (error) {
      throw new LocalOnly(because('cannotRun', program), { cause: error })
    }
  }

  describe({ words, units, job, toolchain, cwdNode }: TidyPlan): CompileDescription {
    const [project, system, programs] = job.layers
    const files = project?.entries.filter(({ path }) => !path.endsWith(`/${DATABASE}`)) ?? []
    return {
      words: [...words, ...units.flatMap((unit) => (unit.isFixed ? [] : unit.words))],
      env: toolchain.env,
      compiler: `${programs?.text}${toolchain.check.expected}`,
      files: `${layerOf(files).text}${system?.text}`,
      cwd: cwdNode.path,
      project: cwdNode.path,
    }
  }

  async deliver(plan: TidyPlan, result: Result): Promise<UncachedReason | undefined> {
    const reason = this.#mismatchOf(plan, result, parseTrace(result.trace))
    if (reason === undefined) await this.#write(result)
    else if (this.#refused?.key !== plan.key) {
      // The next plan has other inputs, or runs here under the tracer, which tells what this one lacked.
      this.#refused = { key: plan.key, reason }
      throw new OutdatedPlanError()
    }
    return reason
  }

  #mismatchOf(plan: TidyPlan, result: Result, trace: Trace): UncachedReason | undefined {
    const used = new Set<FileNode>()
    const observed = { trace, used, outputs: result.files, isHermetic: false }
    const mismatch = findTraceMismatch(plan, observed, this.#deps.context.env)
    if (mismatch !== undefined) return mismatch
    const isComplete =
      /^[01]$/.test(trace.exitCodes.join()) &&
      plan.index.nodesAt(plan.sources).every((node) => node !== undefined && used.has(node))
    return isComplete ? findMissingInput(result) : because('incompleteTrace', plan.command.program)
  }

  /** Throws LocalOnly before it prints. */
  async #write(result: Result): Promise<void> {
    const { context } = this.#deps
    const { fixesFile } = this.#command
    const own = (bytes: Buffer): Buffer =>
      Buffer.from(bytes.toString('latin1').replaceAll(ANY_USER, this.#user ?? ANY_USER), 'latin1')
    const fixes = result.files.get(JOB_FIXES)
    try {
      if (fixes && fixesFile) writeFileSync(absoluteIn(context.cwd, fixesFile), own(fixes))
    } catch (error) {
      throw new LocalOnly(because('unwritableFixes', fixesFile), { cause: error })
    }
    const trace = parseTrace(result.trace)
    for (const [stream, bytes] of inPrintedOrder(result, trace))
      await context[stream].write(own(bytes))
    this.exitCode = Number(trace.exitCodes[0] ?? 0)
  }

  /** Findings are a result, so the driver gets the exit code 0 for them, as it does from a job. */
  async runLocally(
    { words, sources, toolchain: { tracer } }: TidyPlan,
    gone: AbortSignal,
    { isBackground }: LocalRunTerms,
  ): Promise<TracedCompilerOutput | undefined> {
    const { cwd, env } = this.#deps.context
    const exports = this.#command.fixesFile !== undefined
    using scratch = exports
      ? ifAccessible(() => mkdtempDisposableSync(resolve(cwd, env['TMPDIR'] || '/tmp', 'mesh-cc-')))
      : undefined
    if (exports && scratch === undefined) return undefined
    const fixesFile = scratch && join(scratch.path, 'fixes.yaml')
    const printed = await runTraced(
      { cwd, env, gone, isBackground },
      fixesFile === undefined ? words : words.toSpliced(1, 0, `--export-fixes=${fixesFile}`),
      { tracer, source: sourceNamesOf(sources) },
    )
    if (printed === undefined) return undefined
    const { code, stdout, stderr } = printed
    // The original command decides about a crash, and about a fixes file that cannot be written.
    if (
      (code !== 0 && code !== 1) ||
      /^(?:LLVM ERROR|Error opening output)/m.test(stderr.toString())
    )
      return { ...printed, code: null }
    const fixes = fixesFile && ifAccessible(() => readFileSync(fixesFile))
    const trace = Buffer.concat([printed.trace, Buffer.from(`\n=${code}\n`)])
    this.#localResult = { stdout, stderr, trace, files: new Map(fixes ? [[JOB_FIXES, fixes]] : []) }
    return { ...printed, code: 0 }
  }

  /** A local run is cached if its trace matches the predicted inputs, and those are unchanged. */
  async pack({ key }: TidyPlan, { startWallMs }: LocalCompileResult): Promise<CacheableResult> {
    const result = this.#localResult
    const after = await this.plan().catch(() => undefined)
    const hasChanged = ({ kind, changedAtMs }: FileNode): boolean =>
      kind !== 'dir' && changedAtMs > startWallMs
    if (result === undefined || after?.key !== key || after.files.some(hasChanged))
      return { mismatch: undefined }
    const trace = parseTrace(result.trace)
    const mismatch = this.#mismatchOf(after, result, trace)
    if (mismatch === undefined) return { key, result }
    const nodes = after.index.nodesAt(trace.read)
    const unforeseen = trace.read.filter((_, at) => {
      const node = nodes[at]
      return node?.kind === 'file' && !after.placed.has(node)
    })
    new HeaderHistory(this.#deps.record()).add(unforeseen.map((path) => `"${latin1(path)}"`))
    return { mismatch }
  }

  print(_plan: TidyPlan, printed: Pick<Result, 'stdout' | 'stderr'>): Promise<void> {
    const local = this.#localResult
    const isLocal = local?.stdout === printed.stdout
    return this.#write(isLocal ? local : { ...printed, trace: Buffer.alloc(0), files: new Map() })
  }
}
