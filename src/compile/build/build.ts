/** The per-process state of one build: its connection, open request and report. */
import { availableParallelism } from 'node:os'
import { deadline, type Timer } from '../../base/clock.ts'
import { Redactor } from '../../base/credentials.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { lazyResource } from '../../base/on-demand.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { batched } from '../../io/async/batcher.ts'
import type { JobOutcome } from '../../jobs/port.ts'
import { RequestView, Status } from '../../wire/api/api.ts'
import { CACHE_LOOKUP_JOBS_MAX, CacheLookupResponse } from '../../wire/jobs/cache-hits.ts'
import type { Derivation } from '../../wire/jobs/derivation.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import { resolveOrPullImage } from '../../client/submit/obtain-image.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { thisSystem } from '../../client/submit/submission.ts'
import type {
  CompileDerivationBuilder,
  DerivationWithBlobs,
  CompileJob,
} from '../job/derivation.ts'
import { LocalCache } from '../job/local-cache.ts'
import type { ManifestMatch, SplitKey } from '../job/manifest.ts'
import { decodeResult, type Result } from '../job/result.ts'
import { TracerChoice } from '../job/tracer-choice.ts'
import type { CompileSettings } from '../local/settings.ts'
import type { TracedCompilerOutput } from '../trace/tracer.ts'
import { BuildLog } from './build-log.ts'
import { CancelledByUser } from './cancellation.ts'
import { CompileTimeEstimator } from './compile-times.ts'
import {
  Dispatcher,
  type LocalRunTerms,
  type RemoteRunHooks,
  type CompileCapacity,
  type DispatchedCompileResult,
} from './dispatcher.ts'
import { hasBuildEnded, type BuildIdentity } from './identity.ts'
import { InvalidationStampFetcher } from './invalidation-stamp.ts'
import type { LocalCompileLimiter } from './local-cpus.ts'
import { RemoteCompileQueue, type JobHooks } from './mesh-jobs.ts'
import { CompilerUploadTracker } from './new-compilers.ts'
import { SharedManifests, type SharedHeaders } from './shared-manifests.ts'
import type { MeshWait } from './timeline.ts'
import {
  MeshWatchdog,
  noRoot,
  STRICT_WAIT_LIMITS,
  WAIT_LIMITS,
  type WaitLimits,
} from './watchdog.ts'
import type { PlannedCompile } from '../job/planned-compile.ts'

const TICK_MS = 500
const STATUS_MS = 30_000
const REPORT_MS = 2_000
/** Compiles that no build tool started count as one build until they pause for this long. */
const LOOSE_IDLE_MS = 10_000
/** A build tool that compiles nothing for this long, such as `make run`, has its request closed. */
const TOOL_IDLE_MS = 4 * 60_000
/** Without the root, a miss that takes longer shows that the keepers are unreachable too. */
const KEEPER_MISS_MS = 1_000
/** How long the end of a build may take. A compile with its own process delays the build tool by that. */
const CLOSE_MS = { resident: 60_000, own: 5_000, silent: 500 }
/** If the job that tests the compiler on a worker takes longer than this, the compiler is presumably still uploading. */
const CHECK_MS = 1_000
/** Matches mesh-wide error codes: those of the daemon, root, membership and worker pool. */
const OF_WHOLE_MESH = /^MESH0(?:1\d\d|30[123]|60[35])$/
/** How long a checked file is assumed unchanged. A longer time would waste more jobs on files edited mid-build. */
const PRESUMED_MS_MAX = 2_000

export const isMeshWideError = (error: unknown): boolean =>
  error instanceof MeshError && OF_WHOLE_MESH.test(error.code)

const isSharedAndFull = ({ cpus, requests }: Status): boolean =>
  requests.active > 1 && cpus.busy >= cpus.total

const nodeCountOf = ({ nodes }: Status): number =>
  Object.values(nodes).reduce((sum, count) => sum + count, 0)

const compilerKeyOf = ({ words, cwd, layers }: CompileJob): string =>
  JSON.stringify([words, cwd, layers.at(-1)?.text])

/** A finished remote job. `bytes` is its encoded result, or undefined if it failed. */
export interface RemoteCompileResult extends JobOutcome {
  readonly bytes: Buffer | undefined
  /** Set if the result is that of another job, found in a shared manifest. */
  readonly isEquivalent?: true
}

/** The keys by which a compile is found in a manifest. */
interface ManifestKeys {
  readonly key: Digest
  readonly split: SplitKey | undefined
}

export interface LocalCompileResult extends TracedCompilerOutput {
  readonly code: number
  readonly hasCrashed: boolean
  readonly ms: number
  readonly startWallMs: number
}

interface PlacementHooks {
  readonly runHere: (stop: AbortSignal, terms: LocalRunTerms) => Promise<LocalCompileResult>
  /** Receives the job's early output, unless a local compiler races it. */
  readonly onEarly: ((bytes: Buffer) => void) | undefined
}

type JobOptions = JobHooks & { readonly signal?: AbortSignal }

interface Deps {
  readonly context: Context
  readonly args: Arguments
  readonly settings: CompileSettings
  readonly localLimiter: LocalCompileLimiter
  readonly derivations: CompileDerivationBuilder
  readonly isResident: boolean
  readonly onEnd: () => void
}

interface Connection {
  readonly client: Client
  readonly compileQueue: RemoteCompileQueue
  readonly manifests: SharedManifests
  readonly lookUp: (
    derivation: Derivation,
  ) => Promise<CacheLookupResponse['outputs'][number] | undefined>
  /** Looks up a job in the action cache without fetching its outputs. */
  readonly peek: Connection['lookUp']
}

export class Build {
  /** The last mesh-wide error, until a worker has run a job again. */
  refusal: unknown
  readonly log: BuildLog
  /** Removes the credentials of the build's environment from what goes into its report. */
  readonly redactor: Redactor
  readonly stamp: InvalidationStampFetcher
  readonly times: CompileTimeEstimator
  readonly sharedHeaders: SharedHeaders = {
    find: async (key) => (await this.#manifests())?.findHeaders(key),
    add: (key, names) => void this.#manifests().then((one) => one?.addHeaders(key, names)),
  }
  readonly #deps: Deps
  readonly #identity: BuildIdentity
  readonly #dispatcher: Dispatcher<RemoteCompileResult, LocalCompileResult>
  /** Jobs that compare a worker's compiler with the local compiler, keyed by command line and compiler. */
  readonly #checks = new Map<string, Promise<void>>()
  /** Start times of the unfinished jobs that verify a worker's compiler. */
  readonly #checking = new Map<string, number>()
  readonly #newCompilers = new CompilerUploadTracker()
  readonly #tracer = new TracerChoice()
  readonly #images = new Map<string, Promise<Entry>>()
  readonly #connected = lazyResource(() => this.#connect())
  #connection: Connection | undefined
  #status: Status | undefined
  readonly #limits: WaitLimits
  readonly #watchdog: MeshWatchdog
  #cancelled: CancelledByUser | undefined
  #areKeepersSilent = false
  #pullCount = 0
  #crowdedMs = 0
  /** The time for which compiles have waited for the upload of their compiler. */
  #uploadMs = 0
  readonly #ended = new AbortController()
  readonly #startMs: number
  #timer: Timer
  #activeCount = 0
  #activeAtMs: number
  #statusAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: Deps, identity: BuildIdentity) {
    const { context, settings, localLimiter } = deps
    this.#deps = deps
    this.#identity = identity
    this.log = new BuildLog(settings.directory, identity.id)
    this.log.begin(identity.name)
    this.log.add({ capacity: { localCpus: availableParallelism() } })
    this.redactor = Redactor.ofVariables(context.env)
    const cache = new LocalCache(context, settings)
    this.times = new CompileTimeEstimator(cache)
    this.stamp = new InvalidationStampFetcher({
      clock: context.clock,
      cache,
      connect: settings.isLocal
        ? undefined
        : () => openClient(context, deps.args, { patienceMs: 0 }),
    })
    this.#limits = settings.hasFallback ? WAIT_LIMITS : STRICT_WAIT_LIMITS
    this.#watchdog = new MeshWatchdog(
      {
        clock: context.clock,
        probe: async (signal) => {
          // Uploads may occupy all connections of the build's client.
          using client = await openClient(context, deps.args, { patienceMs: 0 })
          return await client.call('GET /api/status', Status, { signal })
        },
        isWorking: () => this.#pullCount > 0 || this.#connection?.compileQueue.isWorking === true,
        onChange: (isMeshDown) => {
          this.#areKeepersSilent = false
          this.log.add({ isMeshDown })
        },
      },
      this.#limits,
    )
    this.#dispatcher = new Dispatcher({
      clock: context.clock,
      localLimiter,
      times: this.times,
      state: () => this.#meshState(),
      onAbandoned: () =>
        void this.#connection?.compileQueue.queue.cancel(new Error('the compile was interrupted')),
    })
    this.#startMs = context.clock.nowMs()
    this.#activeAtMs = this.#startMs
    this.#timer = context.clock.setTimer(TICK_MS, () => this.#tick())
  }

  /** Keeps the build open while one compile runs. */
  enter(): Disposable {
    this.#activeCount += 1
    return {
      [Symbol.dispose]: () => {
        this.#activeCount -= 1
        this.#activeAtMs = this.#deps.context.clock.nowMs()
      },
    }
  }

  /** Files checked after this time are assumed unchanged, since users mostly edit between builds. */
  get presumedSinceMs(): number {
    if (!this.#identity.isBuildTool) return Infinity
    return Math.max(this.#startMs, this.#deps.context.clock.nowMs() - PRESUMED_MS_MAX)
  }

  /** Resolves an image name once per build. */
  image(name: string): Promise<Entry> {
    let image = this.#images.get(name)
    if (image === undefined) {
      this.#pullCount += 1
      image = this.#watchdog
        .guard(async (): Promise<Entry> => {
          const { client } = await this.#connected.get()
          const { digest, size } = await resolveOrPullImage(client, name, { system: thisSystem() })
          return { kind: 'dir', digest, size }
        })
        .finally(() => (this.#pullCount -= 1))
      this.#images.set(name, image)
    }
    return image
  }

  /** Runs a compile locally or on the mesh. Throws CancelledByUser, or the mesh's error. */
  place(
    plan: PlannedCompile & ManifestKeys,
    { runHere, onEarly }: PlacementHooks,
    signal: AbortSignal,
  ): Promise<DispatchedCompileResult<RemoteCompileResult, LocalCompileResult>> {
    const { job, object, sourceBytes, checkJob } = plan
    const compilerKey = compilerKeyOf(checkJob)
    const run = async (
      stop: AbortSignal,
      { claim, ...hooks }: RemoteRunHooks,
    ): Promise<RemoteCompileResult> => {
      // Read the cache invalidation stamp before the job runs, so that a later invalidation applies to its result.
      void this.stamp.first()
      const [, ended] = await Promise.all([
        this.#check(plan, compilerKey),
        this.#run(job, object, {
          ...hooks,
          signal: stop,
          onEarly: onEarly && ((bytes) => (claim() ? onEarly(bytes) : undefined)),
        }),
      ])
      return ended
    }
    const send = (stop: AbortSignal, hooks: RemoteRunHooks): Promise<RemoteCompileResult> =>
      this.#runUnlessShared(plan, (until) => run(until, hooks), stop)
    const isCached = async (): Promise<boolean> => {
      const shared = this.#findShared(plan)
      return (await this.#isCached(job).catch(() => false)) || (await shared).length > 0
    }
    void this.#findCompiler(checkJob)
    return this.#dispatcher.place({ object, sourceBytes, send, runHere, isCached }, signal)
  }

  /** Starts to measure a wait for the mesh. The returned function ends it. */
  measureWait(): (outcome?: JobOutcome) => MeshWait {
    const { clock } = this.#deps.context
    const startMs = clock.nowMs()
    const loop = performance.eventLoopUtilization()
    const [crowdedMs, uploadMs] = [this.#crowdedMs, this.#uploadMs]
    return (outcome) => ({
      ms: clock.nowMs() - startMs,
      workerMs:
        !outcome || outcome.cached ? 0 : (outcome.attempt?.phases.build ?? outcome.buildMs ?? 0),
      busyMs: Math.max(
        0,
        Math.round(performance.eventLoopUtilization(loop).active) - (this.#uploadMs - uploadMs),
      ),
      crowdedMs: this.#crowdedMs - crowdedMs,
    })
  }

  /** Lists a verified result of the mesh in the shared manifest. */
  share(
    split: SplitKey,
    { key, result }: { readonly key: Digest; readonly result: Result },
    { outputs, isEquivalent }: RemoteCompileResult,
  ): void {
    const out = outputs?.['out']
    if (out?.kind !== 'file' || isEquivalent) return
    const blob = { digest: out.digest, size: out.size }
    this.#connection?.manifests.add(split, result, { key, blob })
  }

  async #manifests(): Promise<SharedManifests | undefined> {
    if (this.#deps.settings.isLocal || this.#cancelled || this.#watchdog.isSilent) return undefined
    return (await this.#connected.get().catch(() => undefined))?.manifests
  }

  /** Returns the shared results of equivalent jobs, or none if the action cache should have this very job. Never rejects. */
  async #findShared({ key, split }: ManifestKeys): Promise<ManifestMatch[]> {
    if (split === undefined || this.#cancelled) return []
    const connection = await this.#connected.get().catch(() => undefined)
    const matches = (await connection?.manifests.find(split)) ?? []
    return matches.some((match) => match.key === key) ? [] : matches
  }

  /** Reads the shared manifest while the job is submitted, so that a miss does not wait. A hit withdraws the job. */
  async #runUnlessShared(
    keys: ManifestKeys,
    run: (stop: AbortSignal) => Promise<RemoteCompileResult>,
    stop: AbortSignal,
  ): Promise<RemoteCompileResult> {
    const withdrawn = new AbortController()
    const finding = this.#downloadShared(keys).catch(() => undefined)
    const running = run(AbortSignal.any([stop, withdrawn.signal]))
    const late = { limitMs: this.#limits.nodeMs, late: undefined }
    const lastChance = (): typeof finding =>
      withTimeoutFallback(this.#deps.context.clock, finding, late)
    // The manifest may still have a result if another build has withdrawn the same job, or no worker takes it.
    const ended = running.then(
      ({ bytes }) => (bytes === undefined ? lastChance() : undefined),
      (error: unknown) => (hasCode(error, 'MESH0301', 'MESH0302') ? lastChance() : undefined),
    )
    const found = await Promise.race([finding, ended])
    if (found === undefined) return await running
    withdrawn.abort(new Error('an equivalent job has a result'))
    return found
  }

  /** Returns the first result in the shared manifest that is valid on this machine. */
  async #downloadShared(keys: ManifestKeys): Promise<RemoteCompileResult | undefined> {
    for (const match of await this.#findShared(keys)) {
      if (match.blob === undefined) continue
      const { compileQueue } = await this.#connected.get()
      const outputs = { out: { kind: 'file', executable: false, ...match.blob } } as const
      const found = await this.#download(compileQueue, { cached: true, node: null, outputs })
      const result = found.bytes && decodeResult(found.bytes)
      if (result && match.accepts(result)) return { ...found, isEquivalent: true }
    }
    return undefined
  }

  /** Marks the compiler as already uploaded if the mesh has cached the job that tests this compiler on a worker. */
  async #findCompiler(checkJob: CompileJob): Promise<void> {
    // Only the resident process can count the local compiles of a build.
    if (!this.#deps.isResident || this.#deps.settings.idleCpusMax === 0) return
    if (!this.#newCompilers.add(checkJob) || !(await this.#isCached(checkJob).catch(() => false)))
      return
    this.#newCompilers.markKnown(checkJob)
    this.#dispatcher.dispatch()
  }

  async #isCached(job: CompileJob): Promise<boolean> {
    const { peek } = await this.#connected.get()
    return Boolean(await peek(this.#deps.derivations.of(job, 'lookup').derivation))
  }

  get #isCheckSlow(): boolean {
    const [checkedAtMs = Infinity] = this.#checking.values()
    return this.#deps.context.clock.nowMs() - checkedAtMs > CHECK_MS
  }

  #meshState(): CompileCapacity {
    const { settings } = this.#deps
    // If the local daemon is a worker, mesh jobs already use this machine's CPUs, so local compiles are limited.
    const isWorker =
      this.#connection?.client.isHere === true && this.#status?.roles.includes('worker') === true
    const isCold = this.#newCompilers.size > 0 || this.#watchdog.isSilent
    return {
      isCold,
      isOnlyWorker: isWorker && this.#status !== undefined && nodeCountOf(this.#status) === 1,
      isSilent: this.#watchdog.isSilent,
      compileCount: this.#activeCount,
      cpus: this.#status?.cpus.total,
      idleCpusMax: this.#cancelled
        ? 0
        : Math.min(settings.idleCpusMax, isWorker && !isCold ? 1 : Infinity),
      isStalled: this.#connection?.compileQueue.isCrowded === true || this.#isCheckSlow,
    }
  }

  /** Ends this process's part in the build. The request is closed unless other processes may still add to it. */
  async end({ isLast }: { readonly isLast: boolean }): Promise<void> {
    this.#timer.cancel()
    this.#ended.abort()
    this.stamp[Symbol.dispose]()
    this.times.save()
    this.#deps.onEnd()
    this.#watchdog[Symbol.dispose]()
    const { context, isResident } = this.#deps
    const closing = this.#connected
      .ifOpen()
      .then((connection) =>
        Promise.all([connection?.compileQueue.close({ isLast }), connection?.manifests.flush()]),
      )
    const limitMs = CLOSE_MS[isResident ? 'resident' : this.#watchdog.isSilent ? 'silent' : 'own']
    await withTimeoutFallback<unknown>(context.clock, closing, { limitMs, late: undefined })
    await this.#reportFallbacks()
    if (isResident && this.#connection) this.log.add({ ended: 'request' })
    this.#connection?.client[Symbol.dispose]()
  }

  #run(job: CompileJob, name: string, options: JobOptions = {}): Promise<RemoteCompileResult> {
    return this.#tracer.run(job, (one) => this.#runOnce(one, name, options))
  }

  /** Runs a job on the mesh. Without the root, looks for the result on the cache keepers. */
  async #runOnce(
    job: CompileJob,
    name: string,
    { signal, ...hooks }: JobOptions,
  ): Promise<RemoteCompileResult> {
    if (this.#cancelled) throw this.#cancelled
    const submittable = this.#deps.derivations.of(job, name)
    try {
      const ended = await this.#watchdog.guard(
        (stop) => this.#submit(submittable, stop, hooks),
        signal,
      )
      if (!ended.cached) this.refusal = undefined
      return ended
    } catch (error) {
      if (error instanceof CancelledByUser && this.#identity.isBuildTool) this.#cancelled = error
      if (isMeshWideError(error)) {
        this.refusal = error
        this.#watchdog.reportOutage(error)
      }
      const kept = hasCode(error, 'MESH0120') && (await this.#askKeepers(submittable.derivation))
      if (kept) return kept
      throw error
    }
  }

  async #askKeepers(derivation: Derivation): Promise<RemoteCompileResult | undefined> {
    if (this.#connection === undefined || this.#areKeepersSilent) return undefined
    const { compileQueue, lookUp } = this.#connection
    const { clock } = this.#deps.context
    const startMs = clock.nowMs()
    using limit = deadline(clock, this.#limits.nodeMs, noRoot)
    const finding = lookUp(derivation).then((outputs) =>
      outputs ? this.#download(compileQueue, { cached: true, node: null, outputs }) : undefined,
    )
    const found = await raceWithAbort(finding, limit.signal).catch(() => undefined)
    if (!found && this.#deps.settings.hasFallback && clock.nowMs() - startMs > KEEPER_MISS_MS)
      this.#areKeepersSilent = true
    return found
  }

  async #submit(
    submittable: DerivationWithBlobs,
    signal: AbortSignal,
    hooks: JobHooks,
  ): Promise<RemoteCompileResult> {
    const { compileQueue } = await this.#connected.get()
    signal.throwIfAborted()
    const take = async (outcome: JobOutcome): Promise<RemoteCompileResult> => {
      if (!outcome.outputs && !outcome.failure) throw await compileQueue.whyCancelled(outcome)
      return await this.#download(compileQueue, outcome)
    }
    const result = await compileQueue.run(submittable, signal, hooks)
    try {
      return await take(result)
    } catch (error) {
      if (!hasCode(error, 'MESH0501')) throw error
      return take(await compileQueue.rebuild(submittable, result.name, signal))
    }
  }

  async #download(
    compileQueue: RemoteCompileQueue,
    { blobs, ...result }: JobOutcome,
  ): Promise<RemoteCompileResult> {
    const { failure } = result
    if (failure !== undefined && OF_WHOLE_MESH.test(failure.code))
      throw new MeshError(
        failure.code === 'MESH0302' ? failure.code : 'MESH0301',
        failure.message,
        { hints: [`mesh explain ${failure.code}`] },
      )
    const out = result.outputs?.['out']
    if (out?.kind !== 'file') return { ...result, bytes: undefined }
    const onProgress = (): void => this.#watchdog.progressed()
    return { ...result, bytes: await compileQueue.download(out, { blobs, onProgress }) }
  }

  /**
   * Checks once that the compiler driver plans the same commands on a worker, since drivers probe the host in ways that
   * they do not report.
   */
  #check({ checkJob, toolchain, command }: PlannedCompile, key: string): Promise<void> {
    let check = this.#checks.get(key)
    if (check === undefined) {
      // All results wait for this job, so it goes first.
      const name = `check-${command.program.split('/').at(-1)}`
      check = this.#run(checkJob, name, { costMs: () => Number.MAX_SAFE_INTEGER }).then(
        ({ bytes, failure }) => {
          this.#newCompilers.markKnown(checkJob)
          const printed = bytes && decodeResult(bytes)?.stderr.toString()
          if (printed !== undefined && toolchain.check.accepts(printed)) return
          const why =
            failure === undefined ? '' : `: ${failure.message}; see mesh logs ${failure.job}`
          throw new MeshError(
            'MESH0406',
            `${command.program} does not work on a worker as it does here${why}`,
          )
        },
        (error: unknown) => {
          this.#checks.delete(key)
          throw error
        },
      )
      this.#checking.set(key, this.#deps.context.clock.nowMs())
      check = check.finally(() => this.#checking.delete(key))
      this.#checks.set(key, check)
    }
    return check
  }

  async #connect(): Promise<Connection> {
    const client = await openClient(this.#deps.context, this.#deps.args)
    const lookUp = (indexOnly: boolean): Connection['lookUp'] =>
      batched(
        CACHE_LOOKUP_JOBS_MAX,
        async (derivations: readonly Derivation[]) =>
          (
            await client.call('POST /api/cache-hits', CacheLookupResponse, {
              body: {
                derivations,
                indexOnly,
              },
            })
          ).outputs,
      )
    const peek = lookUp(true)
    const compileQueue = new RemoteCompileQueue(client, {
      ...this.#identity,
      isResident: this.#deps.isResident,
      ownCancels: this.log.ownCancels,
      isCached: (derivation) => peek(derivation).then(Boolean, () => false),
      report: () => this.log.stats(),
      onRequest: (id) => this.log.add({ request: id, isResident: this.#deps.isResident }),
    })
    const manifests = new SharedManifests({
      client,
      stamp: this.stamp,
      token: this.#deps.settings.cacheToken,
    })
    this.#connection = { client, compileQueue, manifests, lookUp: lookUp(false), peek }
    const endIfIdle = (): void => {
      if (this.#activeCount === 0) void this.end({ isLast: true })
    }
    if (this.#deps.isResident) this.log.onCommandEnd(endIfIdle, this.#ended.signal)
    this.#refreshStatus(client)
    return this.#connection
  }

  #tick(): void {
    const { clock } = this.#deps.context
    const nowMs = clock.nowMs()
    const idleMsMax = this.#identity.isBuildTool ? TOOL_IDLE_MS : LOOSE_IDLE_MS
    if (
      this.#activeCount === 0 &&
      (hasBuildEnded(this.#identity) || nowMs - this.#activeAtMs > idleMsMax)
    ) {
      void this.end({ isLast: true })
      return
    }
    this.#timer = clock.setTimer(TICK_MS, () => this.#tick())
    if (this.#connection === undefined) return
    const { client, compileQueue } = this.#connection
    const known = this.#status
    const isShort =
      known && (isSharedAndFull(known) || compileQueue.queue.lacksSlots(known.cpus.total))
    if (this.#isCheckSlow && !compileQueue.isCrowded) this.#uploadMs += TICK_MS
    else if (compileQueue.isCrowded || isShort) this.#crowdedMs += TICK_MS
    if (this.#activeCount > 0 && nowMs - this.#statusAtMs >= STATUS_MS) {
      this.#refreshStatus(client)
      void this.#reportFallbacks()
    }
    this.#dispatcher.dispatch()
  }

  /** The job queue reports only to open requests, and a build that falls back may have none left. Never rejects. */
  async #reportFallbacks(): Promise<void> {
    if (this.#connection === undefined || this.#watchdog.isSilent) return
    const report = this.log.stats()
    const id = report.requests.at(-1)
    if (report.fallbacks === undefined || id === undefined) return
    using limit = deadline(this.#deps.context.clock, REPORT_MS, noRoot)
    await this.#connection.client
      .call('POST /api/requests/{id}/report', RequestView, {
        id,
        body: { report, isLast: false },
        isTriedOnce: true,
        signal: limit.signal,
      })
      .catch(() => undefined)
  }

  #refreshStatus(client: Client): void {
    this.#statusAtMs = this.#deps.context.clock.nowMs()
    client.call('GET /api/status', Status).then(
      (status) => {
        this.#status = status
        if (status.cpus.total > 0) this.log.add({ capacity: { meshCpus: status.cpus.total } })
      },
      // Daemon errors are reported through the jobs.
      () => undefined,
    )
  }
}
