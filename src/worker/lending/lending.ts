/** Lending on one worker: the builds whose compiles may move, and the mirrors of other workers' builds (ADR 74). */
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import { LenderHello } from '../../wire/work/moved-compiles.ts'
import type { DesiredStateMessage, Lease } from '../../wire/work/work-messages.ts'
import type { BuildSpec, IsolationBackend, MovableBuild } from '../executor/executor.ts'
import { CompileMover, type CompileMoverDeps } from './compile-mover.ts'
import { WHILE_IT_PAYS, type LendingPolicy } from './lending-policy.ts'
import { Mirror, type MirrorOptions } from './mirror.ts'

const HELLO_MS_MAX = 5_000
/** The home may hear of its lender later than the lender does. */
const DIAL_DELAYS_MS = [0, 50, 200, 500, 1_000, 2_000, 4_000]

export type LenderLists = NonNullable<DesiredStateMessage['lenders']>

interface LendingDeps extends Pick<CompileMoverDeps, 'log'> {
  readonly clock: Clock
  readonly executor: IsolationBackend
  readonly lendingPolicy?: LendingPolicy | undefined
}

export class Lending {
  /** Opens a stream to the home of a build. Set by the node once it has its links. */
  dial: ((home: PeerRecord) => Promise<FrameChannel>) | undefined
  readonly #deps: LendingDeps
  readonly #movers = new Map<string, CompileMover>()
  readonly #mirrors = new Set<Mirror>()
  #lenders: LenderLists = []

  constructor(deps: LendingDeps) {
    this.#deps = deps
  }

  /** Moves the waiting compiles of a build, until the result is disposed. */
  offer(
    { attempt, store }: Pick<BuildSpec, 'attempt' | 'store'>,
    build: MovableBuild,
    onNews: () => void,
  ): Disposable & { readonly mover: CompileMover } {
    const { clock, log, lendingPolicy: policy = WHILE_IT_PAYS } = this.#deps
    const mover = new CompileMover({ clock, log, policy, build, onNews }, { store })
    this.#movers.set(attempt, mover)
    return {
      mover,
      [Symbol.dispose]: () => {
        this.#movers.delete(attempt)
        mover[Symbol.dispose]()
      },
    }
  }

  /** Takes the root's list of the workers that may lend to each build. */
  allow(lenders: LenderLists): void {
    this.#lenders = lenders
    for (const [attempt, mover] of this.#movers) mover.keepOnly(this.#lendersOf(attempt))
  }

  #lendersOf(attempt: string): LenderLists[number]['nodes'] {
    return this.#lenders.find((each) => each.attempt === attempt)?.nodes ?? []
  }

  /** Serves a lender's stream. `onMessage` is called only if the root has named that lender. */
  async accept(channel: FrameChannel, onMessage: (sizeBytes: number) => void): Promise<void> {
    const hello = await this.#firstFrameOf(channel)
    if (hello === undefined) return
    const { build } = decodeObject(LenderHello, hello, 'hello of a lender')
    const node = this.#lendersOf(build).find(({ peerId }) => peerId === channel.remotePeer)
    if (node !== undefined) await this.#movers.get(build)?.serve(node, channel, onMessage)
  }

  /** Runs the compiles of another worker's build until that or the signal ends it. Throws MESH0505. */
  async mirror(
    terms: NonNullable<Lease['mirror']>,
    options: MirrorOptions,
    { cpus, signal }: { readonly cpus: () => number; readonly signal: AbortSignal },
  ): Promise<void> {
    using stack = new DisposableStack()
    const channel = stack.adopt(await this.#connect(terms, signal), (it) => it.close())
    signal.throwIfAborted()
    signal.addEventListener('abort', () => channel.close())
    const mirror = new Mirror({ ...this.#deps, channel, cpus }, options)
    this.#mirrors.add(mirror)
    stack.defer(() => void this.#mirrors.delete(mirror))
    await mirror.serve()
  }

  /** Call when the CPUs that this worker can spare may have changed. */
  trim(): void {
    for (const mirror of this.#mirrors) mirror.trim()
  }

  #firstFrameOf(channel: FrameChannel): Promise<Uint8Array | undefined> {
    const limit = { limitMs: HELLO_MS_MAX, late: undefined }
    return withTimeoutFallback(this.#deps.clock, channel.receive(), limit)
  }

  async #connect(
    { build, home }: NonNullable<Lease['mirror']>,
    signal: AbortSignal,
  ): Promise<FrameChannel> {
    for (const delayMs of DIAL_DELAYS_MS) {
      await sleep(this.#deps.clock, delayMs, signal)
      const channel = await this.dial?.(home)
      if (channel === undefined) continue
      await channel.send(encodeObject(LenderHello, { build })).catch(() => undefined)
      if ((await this.#firstFrameOf(channel)) !== undefined) return channel
      channel.close()
    }
    throw new MeshError('MESH0505', `${home.name} does not take this node as a lender`)
  }
}
