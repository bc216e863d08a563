/** Gives the waiting compiles of one build to its lenders, and keeps the account of that (ADR 74). */
import type { Clock, Timer } from '../../base/clock.ts'
import { MessageStream, type StreamLog } from '../../formats/message-stream.ts'
import { TICK_MS } from '../../proc/process-stat.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import {
  LENDERS_MAX,
  type LenderWork,
  type LendingReport,
  type StayReason,
} from '../../wire/jobs/lending.ts'
import type { NodeRef } from '../../wire/work/journal-records.ts'
import type { FileAnswer, FileQuestion } from '../../wire/work/moved-compiles.ts'
import type { BuildSpec, MovableBuild } from '../executor/executor.ts'
import { buildUserIds } from '../sandbox/sandbox-layout.ts'
import { hasPendingSignal } from '../throttle/build-compilers.ts'
import type { BuildProcess } from '../throttle/process-table.ts'
import { BuildFiles } from './build-files.ts'
import { LenderLink } from './lender-link.ts'
import type { BuildJudge, LenderJudge, LendingPolicy } from './lending-policy.ts'
import {
  applyResult,
  isAlive,
  mountsOf,
  pausedCompileOf,
  whyNotMovable,
  type PausedCompile,
} from './paused-compile.ts'
import { SandboxRoot } from './sandbox-files.ts'
import { StayError, stayOf } from './stay.ts'

const WATCH_MS = 500
/** Maximum number of runs of one compile on its lender, if its files change. */
const RUNS_MAX = 3

export interface CompileMoverDeps {
  readonly clock: Clock
  readonly log: StreamLog & { debug(fields: object, message: string): void }
  readonly policy: LendingPolicy
  readonly build: MovableBuild
  /** Called when the root should hear the report soon. */
  readonly onNews: () => void
}

interface Lender {
  readonly work: LenderWork
  readonly speed: LenderJudge
  stream: { readonly link: LenderLink; readonly channel: FrameChannel } | undefined
}

export class CompileMover implements Disposable {
  readonly #deps: CompileMoverDeps
  readonly #store: BuildSpec['store']
  readonly #startedAtMs: number
  readonly #gain: BuildJudge
  /** All lenders that the build has had, by peer ID. */
  readonly #lenders = new Map<string, Lender>()
  /** Whether a compile that has waited may still move. */
  readonly #fates = new WeakMap<BuildProcess, 'waiting' | 'decided'>()
  readonly #away = new Map<BuildProcess, AbortController>()
  readonly #stayed: Partial<Record<StayReason, number>> = {}
  #waiting: BuildProcess[] = []
  #detail: string | undefined
  #files: { readonly mounts: string | undefined; readonly all: BuildFiles } | undefined
  #toldCpus = 0
  #hasSeenWait = false
  #timer: Timer | undefined
  #isOver = false

  constructor(deps: CompileMoverDeps, { store }: Pick<BuildSpec, 'store'>) {
    this.#deps = deps
    this.#store = store
    this.#startedAtMs = deps.clock.nowMs()
    this.#gain = deps.policy.judgeBuild()
    deps.build.onWaiting((waiting) => this.#consider(waiting))
    const { awaitsLender } = this.#gain
    if (awaitsLender === undefined) return
    deps.build.hold(
      (compiler) =>
        this.#fates.get(compiler) !== 'decided' &&
        whyNotMovable(compiler) === undefined &&
        awaitsLender(compiler, deps.clock.nowMs()),
    )
  }

  /** Undefined until a compiler has waited. */
  get report(): LendingReport | undefined {
    if (!this.#hasSeenWait) return undefined
    const lenders = [...this.#lenders.values()].map(({ work, stream, speed }) => ({
      ...work,
      running: stream?.link.runningCount ?? 0,
      ...(speed.isTooSlow && { isTooSlow: true }),
    }))
    return {
      wantedCpus: this.#wantedCpus,
      movedCpuMs: lenders.reduce((sum, { cpuMs }) => sum + cpuMs, 0),
      lenders,
      stayed: Object.fromEntries(Object.entries(this.#stayed).filter(([, count]) => count > 0)),
      ...(this.#detail !== undefined && { detail: this.#detail }),
    }
  }

  get #wantedCpus(): number {
    return this.#away.size + this.#waiting.length
  }

  /** The lenders whose outputs the build has taken. */
  get usedLenders(): NodeRef[] {
    return this.report?.lenders.filter(({ movedCount }) => movedCount > 0) ?? []
  }

  /** Serves a lender that the root has named, until its stream ends. */
  async serve(
    node: NodeRef,
    channel: FrameChannel,
    onMessage: (sizeBytes: number) => void,
  ): Promise<void> {
    const { clock, log, policy } = this.#deps
    const work = { ...node, running: 0, movedCount: 0, cpuMs: 0, fromMs: 0, untilMs: 0 }
    const lender = this.#lenders.get(node.peerId) ?? {
      work,
      speed: policy.judgeLender(clock.nowMs()),
      stream: undefined,
    }
    const isFull = !this.#lenders.has(node.peerId) && this.#lenders.size >= LENDERS_MAX
    if (this.#isOver || isFull || lender.speed.isTooSlow) return
    this.#lenders.set(node.peerId, lender)
    lender.stream?.channel.close()
    const stream = new MessageStream({ clock, log, channel, isBusy: () => true })
    const link = new LenderLink({
      clock,
      delayMsMax: policy.delayMsMax,
      stream,
      answer: (question) => this.#answer(question),
      receivedBytes: () =>
        this.#lenders.values().reduce((sum, it) => sum + (it.stream?.link.receivedBytes ?? 0), 0),
      onState: () => this.#dispatch(),
    })
    lender.stream = { link, channel }
    try {
      await channel.send(new Uint8Array())
      await stream.read((bytes) => {
        onMessage(bytes.byteLength)
        link.hear(bytes)
      })
    } finally {
      link.close()
      if (lender.stream?.link === link) lender.stream = undefined
    }
  }

  /** Closes the streams of all other lenders. */
  keepOnly(nodes: readonly NodeRef[]): void {
    for (const [peerId, { stream }] of this.#lenders)
      if (!nodes.some((node) => node.peerId === peerId)) stream?.channel.close()
  }

  [Symbol.dispose](): void {
    this.#isOver = true
    this.#waiting = []
    this.#timer?.cancel()
    this.keepOnly([])
    this.#files?.all[Symbol.dispose]()
  }

  async #answer(question: FileQuestion): Promise<FileAnswer> {
    const stay = { reason: 'unsupported', detail: 'no compile was sent' } as const
    return (await this.#files?.all.answer(question)) ?? { has: 'nothing', stay }
  }

  /** Each compile that waits counts as `no-lender` until more is known. */
  #count(compiler: BuildProcess, reason: StayReason | undefined): void {
    const add = (key: StayReason, count: number): void =>
      void (this.#stayed[key] = (this.#stayed[key] ?? 0) + count)
    if (this.#fates.get(compiler) === 'waiting') add('no-lender', -1)
    if (reason !== undefined) add(reason, 1)
    this.#fates.set(compiler, reason === 'no-lender' ? 'waiting' : 'decided')
  }

  #consider(paused: readonly BuildProcess[]): void {
    const pays = this.#gain.pays(this.#deps.clock.nowMs())
    this.#hasSeenWait ||= paused.length > 0
    for (const compiler of paused)
      if (!this.#fates.has(compiler))
        this.#count(compiler, whyNotMovable(compiler) ?? (pays ? 'no-lender' : 'no-gain'))
    this.#waiting = paused
      .filter((it) => pays && this.#fates.get(it) === 'waiting' && whyNotMovable(it) === undefined)
      .toReversed()
    this.#dispatch()
    if (this.#wantedCpus > 2 * this.#toldCpus) this.#deps.onNews()
    if (this.#wantedCpus > 2 * this.#toldCpus || this.#wantedCpus === 0)
      this.#toldCpus = this.#wantedCpus
  }

  /** Returns the lender with the largest free part of its CPUs. */
  #freeLender(): { lender: Lender; link: LenderLink } | undefined {
    let best: { lender: Lender; link: LenderLink; load: number } | undefined
    for (const lender of this.#lenders.values()) {
      const link = lender.stream?.link
      if (link === undefined || link.runningCount >= link.cpus || lender.speed.isTooSlow) continue
      const load = link.runningCount / link.cpus
      if (load < (best?.load ?? 1)) best = { lender, link, load }
    }
    return best
  }

  #dispatch(): void {
    for (let free; this.#waiting.length > 0 && (free = this.#freeLender()) !== undefined;) {
      const compiler = this.#waiting.pop()
      if (compiler?.isPaused === true) void this.#move(compiler, free.lender, free.link)
    }
  }

  async #move(compiler: BuildProcess, lender: Lender, link: LenderLink): Promise<void> {
    const { clock, log } = this.#deps
    const back = new AbortController()
    this.#count(compiler, undefined)
    let isSent = false
    try {
      const hasLogTerminal = this.#store?.directory === '/nix/store'
      const compile = pausedCompileOf(compiler, { hasLogTerminal })
      const files = this.#filesOf(compile)
      compiler.awaySinceMs = clock.nowMs()
      this.#away.set(compiler, back)
      this.#timer ??= clock.setTimer(WATCH_MS, () => this.#watch())
      isSent = true
      await this.#runOn({ lender, link, files }, compile, back.signal)
    } catch (error) {
      // A compiler may end before its pause takes effect, and each step then fails in its own way.
      const hasEnded = unlessUnreadable(() => !isAlive(compiler.stat))
      const { reason, detail } = stayOf(hasEnded ? new StayError('under-way') : error)
      compiler.awaySinceMs = undefined
      this.#count(compiler, reason === 'no-lender' ? 'lender-lost' : reason)
      if (reason === 'unsupported') this.#detail = detail
      if (reason === 'native' || (isSent && reason !== 'lender-lost'))
        this.#gain.failed(clock.nowMs())
      const fields = { reason, detail, lender: lender.work.name }
      log[reason === 'lender-lost' ? 'info' : 'debug'](fields, 'a compile stays on its worker')
    }
    this.#away.delete(compiler)
    if (isSent) this.#dispatch()
  }

  async #runOn(
    { lender, link, files }: { lender: Lender; link: LenderLink; files: BuildFiles },
    compile: PausedCompile,
    signal: AbortSignal,
  ): Promise<void> {
    const { clock, build } = this.#deps
    const { work, speed } = lender
    work.fromMs ||= clock.nowMs() - this.#startedAtMs
    for (let count = 1; count <= RUNS_MAX; count++) {
      const sentAtMs = clock.nowMs()
      const result = await link.run(compile.command, signal).catch((error: unknown) => {
        if (stayOf(error).reason !== 'files-changed') throw error
      })
      if (result === undefined) continue
      const { cpuMs, runMs, isSuccess } = result
      speed.returned({ sentAtMs, runMs }, clock.nowMs())
      // The build may end as soon as the driver has exited, and its result must then name the lender.
      const onCommit = (): void => {
        work.movedCount += 1
        work.cpuMs += cpuMs
        work.untilMs = clock.nowMs() - this.#startedAtMs
        this.#gain.moved({ cpuMs, lostMs: compile.compiler.stat.ownTicks * TICK_MS }, clock.nowMs())
        this.#dispatch()
      }
      const stale = isSuccess
        ? await applyResult({ clock, build, files, onCommit }, compile, result)
        : files.findStale(result.used)
      if (stale.length === 0 && isSuccess) return
      if (stale.length === 0) throw new StayError('failed')
      link.noteStale(stale)
    }
    throw new StayError('files-changed')
  }

  /** A lender has one mirror, so all moved compiles must see the same mounts. Store objects must be where they were. */
  #filesOf({ driver, compiler }: PausedCompile): BuildFiles {
    const mounts = mountsOf(driver.pid)
    const isFirst = this.#files === undefined
    const expected = !isFirst
      ? this.#files?.mounts
      : this.#store === undefined
        ? mounts
        : mountsOf(compiler.tree.firstPid)
    if (mounts === undefined || mounts !== expected)
      throw new StayError('unsupported', 'it runs in a mount namespace of its own')
    if (this.#files !== undefined) return this.#files.all
    const root = new SandboxRoot(buildUserIds(), `/proc/${driver.pid}/root`)
    using undo = new DisposableStack()
    undo.use(root)
    // Otherwise that may be the root of a stranger with the same PID.
    if (!isAlive(driver)) throw new StayError('under-way')
    undo.move()
    const all = new BuildFiles(this.#deps.clock, root, (path) => {
      for (const { stream } of this.#lenders.values()) stream?.link.noteChange(path)
    })
    this.#files = { mounts, all }
    return all
  }

  #watch(): void {
    const { clock, onNews } = this.#deps
    for (const [compiler, back] of this.#away) {
      const isGone = !compiler.isPaused || !compiler.tree.processes.has(compiler)
      if (isGone || unlessUnreadable(() => hasPendingSignal(compiler.stat.pid)))
        back.abort(new StayError('under-way'))
    }
    for (const { stream, speed } of this.#lenders.values()) {
      speed.review(clock.nowMs())
      if (stream?.link.takeBackLate() === true) speed.late(clock.nowMs())
      if (!speed.isTooSlow || stream?.link.runningCount !== 0) continue
      stream.channel.close()
      onNews()
    }
    this.#timer = this.#isOver ? undefined : clock.setTimer(WATCH_MS, () => this.#watch())
  }
}

/** /proc cannot be read while the daemon is out of descriptors. */
function unlessUnreadable(test: () => boolean): boolean {
  try {
    return test()
  } catch {
    return false
  }
}
