/**
 * Runs one compile: from the local cache, else on the mesh or an idle local CPU, else by running the original command.
 * State shared between compiles lives as long as the process, usually the resident client.
 */
import { statSync } from 'node:fs'
import { relative, resolve } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import {
  Build,
  isMeshWideError,
  type LocalCompileResult,
  type RemoteCompileResult,
} from '../build/build.ts'
import type { CompileLogEntry } from '../build/build-log.ts'
import { findEnclosingBuild, type BuildIdentity } from '../build/identity.ts'
import { LocalCompileLimiter } from '../build/local-cpus.ts'
import { LocalOnly } from '../local/local-only.ts'
import { findResult, LOCAL_RESULT_STAMP, storeResult } from '../job/cached-results.ts'
import {
  writeCompileOutputs,
  PathDependentResultError,
  printCompilerOutput,
  packLocalCompileResult,
} from './job/deliver.ts'
import { CompileDerivationBuilder } from '../job/derivation.ts'
import { LocalCache } from '../job/local-cache.ts'
import { missReason } from './job/miss-reason.ts'
import { Planner, type PlanRequest, type Plan } from './job/plan.ts'
import { decodeResult, encodeResult, type Result } from '../job/result.ts'
import { findTraceMismatch } from './job/verify.ts'
import { parseTrace } from '../trace/trace.ts'
import { runTraced } from '../trace/tracer.ts'
import { settingsOf, type Settings } from '../local/settings.ts'

const EXIT_INTERRUPTED = 130
/** Smaller sources are assumed to be configure probes, some of which treat any output as a failure. */
const TRIAL_BYTES_MAX = 1024
/** A compile whose inputs change this often while it waits for the mesh runs locally. */
const ATTEMPTS_MAX = 4
/** A local cache hit that took longer rechecks its inputs for edits. A real compiler races with edits too. */
const UNCHECKED_MS_MAX = 20
const IDLE_CPU = 'a CPU was idle'
const WON_RACE = 'it ended here before the mesh answered'
const OF_CALLER = /^\/(?:dev\/(?:fd\/|stdin$)|proc\/self\/fd\/)/
/** Variables and options that choose a daemon. */
const ROUTE_VARIABLES = ['MESH_NODE', 'MESH_SOCKET', 'MESH_TOKEN', 'MESH_DATA']
const ROUTE_OPTIONS = ['node', 'socket', 'data']

const cpus = new LocalCompileLimiter()
const derivations = new CompileDerivationBuilder()
const builds = new Map<string, Build>()
let planner: Planner | undefined

type Call = Pick<PlanRequest, 'command' | 'words' | 'responseFiles'>

/** Runs one compiler command, and resolves to its exit status. */
export async function compile(context: Context, args: Arguments, call: Call): Promise<number> {
  const settings = settingsOf(context.env)
  const identity = findEnclosingBuild(context)
  const build = buildOf(context, args, { settings, identity })
  using _ = build.enter()
  const isResident = context.gone !== undefined
  const interrupted = new AbortController()
  // The resident background process does not get the user's Ctrl-C, so it treats a disconnect as an interrupt.
  const listening = isResident ? undefined : context.onInterrupt(() => interrupted.abort())
  const signal = context.gone ?? interrupted.signal
  const run = new Run({ ...call, context, settings, build, signal })
  try {
    return await run.untilDone(args.all('image'))
  } catch (error) {
    if (interrupted.signal.aborted) return EXIT_INTERRUPTED
    if (!signal.aborted && !hasCode(error, 'MESH0304')) run.record({ outcome: 'failed' })
    throw error
  } finally {
    listening?.[Symbol.dispose]()
    if (!isResident) await build.end({ isLast: !identity.isBuildTool })
  }
}

function buildOf(
  context: Context,
  args: Arguments,
  { settings, identity }: { readonly settings: Settings; readonly identity: BuildIdentity },
): Build {
  const route = [
    ...ROUTE_VARIABLES.map((name) => context.env[name]),
    ...ROUTE_OPTIONS.map((name) => args.text(name)),
  ]
  const key = JSON.stringify([identity.id, settings, route])
  let build = builds.get(key)
  if (build === undefined) {
    // Drop the caller's disconnect signal, because the build outlives the compile command that started it.
    const lasting: Context = Object.create(context, { gone: { value: undefined } })
    const onEnd = (): void => void builds.delete(key)
    build = new Build(
      {
        context: lasting,
        args,
        settings,
        cpus,
        derivations,
        onEnd,
        isResident: context.gone !== undefined,
      },
      identity,
    )
    builds.set(key, build)
  }
  return build
}

interface RunDeps extends Call {
  readonly context: Context
  readonly settings: Settings
  readonly build: Build
  readonly signal: AbortSignal
}

/** Thrown if an input file has changed since the compile was planned. */
class InputsChanged extends Error {}

class Run {
  readonly #deps: RunDeps
  readonly #cache: LocalCache
  readonly #planner: Planner
  #images: PlanRequest['images'] = []
  #mayRelocate = true
  #miss: string | undefined

  constructor(deps: RunDeps) {
    this.#deps = deps
    this.#cache = new LocalCache(deps.context, deps.settings)
    this.#planner = planner ??= new Planner(deps.context.clock)
  }

  async untilDone(imageNames: readonly string[]): Promise<number> {
    const { build, settings, signal } = this.#deps
    try {
      if (!settings.isLocal)
        this.#images = await Promise.all(imageNames.map((name) => build.image(name)))
      for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
        try {
          return await this.#run(await this.#plan(attempt === 0 ? build.presumedSinceMs : Infinity))
        } catch (error) {
          if (error instanceof PathDependentResultError) this.#mayRelocate = false
          else if (!(error instanceof InputsChanged)) throw error
        }
      }
      throw new LocalOnly('its inputs keep changing')
    } catch (error) {
      signal.throwIfAborted()
      if (!(error instanceof LocalOnly)) await this.#allowFallback(error)
      return await this.#become(reasonOf(error))
    }
  }

  #plan(presumedSinceMs = Infinity): Promise<Plan> {
    const asked = { ...this.#deps, images: this.#images, cache: this.#cache }
    return this.#planner.plan(asked, { mayRelocate: this.#mayRelocate, presumedSinceMs })
  }

  async #run(plan: Plan): Promise<number> {
    const { context, build, settings, signal } = this.#deps
    const plannedAtMs = context.clock.nowMs()
    const hit = await findResult(this.#cache, plan.key, () => build.stamp.current())
    if (hit !== undefined) {
      await this.#checkToolchain(plan)
      if (context.clock.nowMs() - plannedAtMs > UNCHECKED_MS_MAX) await plan.index.refresh()
      if (this.#planner.isOutdated(plan, this.#cache)) throw new InputsChanged()
      if ((await this.#deliverIfValid(plan, hit)) === undefined)
        return this.record({ outcome: 'localHit' })
    }
    this.#miss ??= missReason(this.#cache, plan)
    const reason = settings.isLocal ? 'MESH_CC_LOCAL is set' : plan.localReason
    if (reason !== undefined) return await this.#runHere(plan, reason)
    let placement
    try {
      placement = await build.place(plan, (stop) => this.#compile(plan, IDLE_CPU, stop), signal)
    } catch (error) {
      signal.throwIfAborted()
      if (error instanceof LocalOnly) throw error
      // The failure may be an upload rejected because a file changed after hashing, so check for changed inputs.
      if (!hasCode(error, 'MESH0304')) await this.#checkUnchanged(plan)
      await this.#allowFallback(error)
      return await this.#runHere(plan, reasonOf(error))
    }
    if (placement.where === 'mesh')
      return await this.#take(plan, placement.result, await build.stamp.first())
    const storing = this.#store(plan, placement.result).catch(() => undefined)
    // The resident process writes the cache in the background.
    if (context.gone === undefined) await storing
    return await this.#finish(plan, placement.result, placement.wasSent ? WON_RACE : IDLE_CPU)
  }

  /** Throws InputsChanged if inputs changed since planning: make would never rebuild the stale but newer object. */
  async #checkUnchanged(plan: Plan): Promise<void> {
    await this.#checkToolchain(plan)
    await plan.index.refresh()
    if (this.#planner.isOutdated(plan, this.#cache)) throw new InputsChanged()
  }

  /** Rechecks an expired toolchain and throws InputsChanged if it differs. Local compiles skip this check and its delay. */
  async #checkToolchain({ toolchain, key }: Plan): Promise<void> {
    if (toolchain.isExpired && (await this.#plan()).key !== key) throw new InputsChanged()
  }

  /** Delivers the result if it is valid on this machine. Otherwise returns the reason. */
  async #deliverIfValid(plan: Plan, result: Result): Promise<string | undefined> {
    const { context } = this.#deps
    const trace = parseTrace(result.trace)
    const mismatch = findTraceMismatch(
      plan,
      { trace, outputs: result.files, isHermetic: true },
      context.env,
    )
    if (mismatch === undefined) await writeCompileOutputs(context, plan, result, trace)
    return mismatch
  }

  async #take(plan: Plan, ended: RemoteCompileResult, stamp: string | undefined): Promise<number> {
    const { context, settings } = this.#deps
    const { bytes, failure, cached, node, buildMs = 0, job = failure?.job } = ended
    const result = bytes && decodeResult(bytes)
    if (bytes !== undefined && result !== undefined) {
      if (stamp !== undefined) storeResult(this.#cache, plan.key, bytes, stamp)
      await this.#checkUnchanged(plan)
      const mismatch = await this.#deliverIfValid(plan, result)
      // A header may have been created since the inputs were scanned.
      if (mismatch !== undefined)
        throw (await this.#plan()).key === plan.key ? new LocalOnly(mismatch) : new InputsChanged()
      if (cached) this.#miss = undefined
      return this.record({
        outcome: cached ? 'remoteHit' : 'remote',
        ...(node === null ? {} : { ms: buildMs, node }),
      })
    }
    if (failure === undefined) throw new MeshError('MESH0304', `the job ${job} was cancelled`)
    await this.#checkUnchanged(plan)
    // Retry locally, because the failure may come from a header that was not uploaded.
    if (settings.hasFallback)
      return await this.#runHere(plan, `it failed on the mesh: ${failure.message}`)
    await printCompilerOutput(context, plan, {
      stdout: Buffer.alloc(0),
      stderr: Buffer.from(failure.logTail),
    })
    await context.stderr.write(`mesh cc: ${failure.message}; the whole log: mesh logs ${job}\n`)
    return this.record({ outcome: 'failed' }, Number(/^exit (\d+)/.exec(failure.message)?.[1] ?? 1))
  }

  async #runHere(plan: Plan, reason: string): Promise<number> {
    const { signal } = this.#deps
    using _ = await cpus.acquire(signal)
    const compiled = await this.#compile(plan, reason, signal)
    return await this.#finish(plan, compiled, (await this.#store(plan, compiled)) ?? reason)
  }

  /** Runs the local compiler and prints nothing. Throws LocalOnly. */
  async #compile(plan: Plan, reason: string, signal: AbortSignal): Promise<LocalCompileResult> {
    const { context } = this.#deps
    if (plan.command.colour === 'recorded' && context.stderr.isTty) throw new LocalOnly(reason)
    const startMs = context.clock.nowMs()
    const startWallMs = context.clock.wallMs()
    const printed = await runTraced(
      { cwd: context.cwd, env: context.env, gone: signal },
      plan.localWords,
      { tracer: plan.toolchain.tracer, source: plan.command.source },
    )
    signal.throwIfAborted()
    if (printed === undefined || printed.code === null) throw new LocalOnly(reason)
    const ms = context.clock.nowMs() - startMs
    const trace = parseTrace(printed.trace)
    // If the compiler read stdin or /dev/fd, run the original command instead: this run lacked the caller's descriptors.
    const stream = [...trace.read, ...trace.missing].find((path) => OF_CALLER.test(path))
    if (stream !== undefined) throw new LocalOnly(`it reads ${stream}`)
    return { ...printed, code: printed.code, ms, startWallMs }
  }

  /**
   * Caches a local compile if its traced file accesses match the predicted inputs and those are unchanged. Resolves to
   * the mismatch, if any. Reads the outputs synchronously, so the build tool may then change them.
   */
  async #store(plan: Plan, compiled: LocalCompileResult): Promise<string | undefined> {
    const result = compiled.code === 0 ? packLocalCompileResult(plan, compiled) : undefined
    if (result === undefined) return undefined
    const after = await this.#plan().catch(() => undefined)
    if (after?.key !== plan.key || after.changedAtMs > compiled.startWallMs) return undefined
    const observed = { trace: parseTrace(compiled.trace), outputs: result.files, isHermetic: false }
    const mismatch = findTraceMismatch(after, observed, this.#deps.context.env)
    if (mismatch === undefined)
      storeResult(this.#cache, plan.key, encodeResult(result), LOCAL_RESULT_STAMP)
    return mismatch
  }

  async #finish(plan: Plan, compiled: LocalCompileResult, reason: string): Promise<number> {
    await printCompilerOutput(this.#deps.context, plan, compiled)
    if (compiled.code !== 0) return this.record({ outcome: 'failed' }, compiled.code)
    return this.record({ outcome: 'local', ms: compiled.ms, local: reason })
  }

  /** Runs the original compiler command with the caller's streams and file descriptors. */
  async #become(reason: string): Promise<number> {
    const { context, words, signal } = this.#deps
    const cpu = await cpus.acquire(signal)
    this.record({ outcome: 'local', local: reason })
    return await context.become(words, cpu)
  }

  /** Rethrows the error if local fallback is not allowed, and otherwise prints a warning. */
  async #allowFallback(error: unknown): Promise<void> {
    const { context, settings, command } = this.#deps
    if (!settings.hasFallback || hasCode(error, 'MESH0304')) throw error
    const size = statSync(resolve(context.cwd, command.source), { throwIfNoEntry: false })?.size
    const isTrial = !context.stderr.isTty && (size ?? 0) < TRIAL_BYTES_MAX
    const line = reasonOf(error)
    const isShared = isMeshWideError(error) || hasCode(error, 'MESH0406')
    if (!isTrial && (!isShared || context.isDue?.(line) !== false))
      await context.stderr.write(`mesh cc: compiled here: ${line}\n`)
  }

  record(how: Omit<CompileLogEntry, 'file' | 'miss'>, code = 0): number {
    const { build, command, context } = this.#deps
    const path = resolve(context.cwd, command.source)
    const near = relative(context.cwd, path)
    build.log.add({ file: near.length < path.length ? near : path, ...how, miss: this.#miss })
    return code
  }
}

function reasonOf(error: unknown): string {
  const [reason = ''] = messageOf(error).split('\n')
  const [hint] = error instanceof MeshError ? error.hints : []
  return hint === undefined ? reason : `${reason} (${hint})`
}
