/** The steps of a ThinLTO back end, as the driver calls them. */
import { readFileSync, writeFileSync } from 'node:fs'
import { parse, resolve } from 'node:path'
import type { LocalCompileResult } from '../build/build.ts'
import {
  isOutdated,
  type CacheableResult,
  type Language,
  type LanguageDeps,
} from '../driver/language.ts'
import type { CompileDescription } from '../driver/miss-reason.ts'
import { layerOf } from '../job/derivation.ts'
import type { Result } from '../job/result.ts'
import { cacheKeyVariables, parseTrace } from '../trace/trace.ts'
import { runTraced, type TracedCompilerOutput } from '../trace/tracer.ts'
import { moduleNameOf, pathFrom, type BackEnd } from './job-file.ts'
import { JOB_DIRECTORY, JOB_OBJECT, type BackEndPlan, type BackEndPlanner } from './plan.ts'
import type { LocalRunTerms } from '../build/placement.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'

/** The paths of one run, on a worker or here. */
interface Paths {
  readonly inputs: ReadonlySet<string>
  readonly object: string
  /** Both spellings of the working directory. */
  readonly cwd: string
  readonly pwd: string
}

export class BackEndCompile implements Language<BackEndPlan> {
  readonly #deps: LanguageDeps
  readonly #planner: BackEndPlanner
  readonly #backEnd: BackEnd

  constructor(deps: LanguageDeps, planner: BackEndPlanner, backEnd: BackEnd) {
    this.#deps = deps
    this.#planner = planner
    this.#backEnd = backEnd
  }

  plan(): Promise<BackEndPlan> {
    return this.#planner.plan(this.#deps, this.#backEnd)
  }

  describe({ job, toolchain, inputs }: BackEndPlan): CompileDescription {
    const { cwd } = this.#deps.context
    const { common, index } = this.#backEnd
    const files = Array.from(inputs, ([name, entry]) => ({
      ...entry,
      path: name === index ? 'the ThinLTO index' : resolve(cwd, moduleNameOf(name)),
    }))
    return {
      words: common,
      env: toolchain.env,
      cwd,
      project: cwd,
      compiler: `${job.layers.at(-1)?.text}${toolchain.check.expected}`,
      files: layerOf(files).text,
    }
  }

  async deliver(plan: BackEndPlan, result: Result): Promise<UncachedReason | undefined> {
    const inputs = new Set(plan.inputs.values().map(({ path }) => path))
    const mismatch = this.#mismatchOf(plan, result.trace, {
      inputs,
      object: JOB_OBJECT,
      cwd: JOB_DIRECTORY,
      pwd: JOB_DIRECTORY,
    })
    if (mismatch !== undefined) return mismatch
    const object = result.files.get(JOB_OBJECT)
    if (object === undefined || result.files.size > 1) return because('extraBackEndOutput')
    if ([object, result.stdout, result.stderr].some((bytes) => bytes.includes(JOB_DIRECTORY)))
      return because('namesLinkFile')
    if (object.byteLength === 0) return because('emptyObject')
    writeFileSync(this.#objectPath, object)
    await this.print(plan, result)
    return undefined
  }

  runLocally(
    { toolchain: { tracer } }: BackEndPlan,
    gone: AbortSignal,
    { isBackground }: LocalRunTerms,
  ): Promise<TracedCompilerOutput | undefined> {
    const { cwd, env } = this.#deps.context
    const { words, module: source } = this.#backEnd
    return runTraced({ cwd, env, gone, isBackground }, words, { tracer, source })
  }

  async pack(
    plan: BackEndPlan,
    { stdout, stderr, trace, startWallMs }: LocalCompileResult,
  ): Promise<CacheableResult> {
    const {
      context: { cwd, env },
      cache,
    } = this.#deps
    const { object } = this.#backEnd
    const bytes = readFileSync(this.#objectPath)
    const inputs = new Set(plan.inputs.keys())
    const mismatch = this.#mismatchOf(plan, trace, { inputs, object, cwd, pwd: env['PWD'] ?? cwd })
    if (mismatch !== undefined) return { mismatch }
    const printed = Buffer.concat([stdout, stderr])
    if (
      bytes.includes(parse(object).name) ||
      [...inputs, object].some((path) => printed.includes(path))
    )
      return { mismatch: because('namesLinkFile') }
    await plan.index.refresh()
    if (
      isOutdated(plan, cache) ||
      plan.placed.keys().some((node) => node.kind === 'file' && node.changedAtMs > startWallMs)
    )
      return { mismatch: undefined }
    const lines = [
      ...plan.inputs.values().map(({ path }) => `r${path}`),
      ...parseTrace(trace).variables.map((name) => `v${name}`),
    ]
    const files = new Map([[JOB_OBJECT, bytes]])
    return {
      key: plan.key,
      result: { stdout, stderr, trace: Buffer.from(lines.join('\n')), files },
    }
  }

  async print(_plan: BackEndPlan, printed: Pick<Result, 'stdout' | 'stderr'>): Promise<void> {
    for (const stream of ['stdout', 'stderr'] as const)
      if (printed[stream].byteLength > 0) await this.#deps.context[stream].write(printed[stream])
  }

  get #objectPath(): string {
    return pathFrom(this.#deps.context.cwd, this.#backEnd.object)
  }

  /** Returns why a run depends on more than its key. The linker does not list the file of an `.incbin`, for example. */
  #mismatchOf(
    { job, command }: BackEndPlan,
    log: Buffer,
    { inputs, object, cwd, pwd }: Paths,
  ): UncachedReason | undefined {
    const trace = parseTrace(log)
    const [call] = trace.untraceable
    if (call !== undefined) return because('untraceableCall', call)
    if (trace.read.length === 0) return because('incompleteTrace', command.program)
    if (trace.dates.length > 0) return because('readsClock')
    const variable = cacheKeyVariables(trace).find(
      (name) => this.#deps.context.env[name] !== job.env[name],
    )
    if (variable !== undefined) return because('variableSet', variable)
    const known = new Set([
      cwd,
      pwd,
      resolve(cwd, object),
      resolve(pwd, object),
      '/proc/self/fd',
      '/dev/urandom',
    ])
    const path = [
      ...trace.read,
      ...trace.found,
      ...trace.missing,
      ...trace.listed,
      ...trace.loaded,
    ].find((one) => !inputs.has(one) && !known.has(resolve(cwd, one)))
    return path ? because('unforeseenInput', path) : undefined
  }
}
