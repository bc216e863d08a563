/** Hands over the data that only this node has, at shutdown or on request, and serves the root's hand-over calls. */
import type { Logger } from 'pino'
import { deadline, sleep } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import {
  describeDataAtRisk,
  HANDED_OVER_MESSAGE,
  NEEDED_HANDED_OVER_MESSAGE,
  NOT_HANDED_OVER_MESSAGE,
} from '../../views/node-check.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import {
  HandOverPlan,
  EncodedHandOverResponse,
  markUnsafeToRemove,
  REPORT_ITEMS_MAX,
  type LonePins,
  safeToRemove,
  type HandOverResponse,
  type HandOverCall,
  type NodeRemovalCheck,
  type HandOverPlanRequest,
  type RemovalCheckProgress,
} from '../../wire/caches/hand-over.ts'
import type { CopyProof } from '../../wire/blobs/copies.ts'
import type { BlobTransfers } from '../blobs/blobs.ts'
import type { BucketSaver } from '../bucket/bucket-saver.ts'
import { isImagePin } from '../bucket/hold-controller.ts'
import { followNewBlobs } from './new-blobs.ts'
import { cidOfPin, HandedPins } from './handed-pins.ts'
import { HandOverReceiver, type HandOverReceiverDeps } from './hand-over-receiver.ts'
import { HandOverPass, type HandOverPassDeps } from './pass.ts'
import type { HandOverPassOptions } from './successors.ts'
import { callRoute } from '../../wire/routes/route-call.ts'

const PLAN_MS = 10_000
/** Delay before retrying an incomplete hand-over of data. */
const AGAIN_MS = 500
/** Maximum number of hand-over attempts without progress before giving up. */
const FAILED_PASSES_MAX = 4
/** Maximum number of successful hand-over passes. Passes repeat because new data may arrive during each. */
const SAFE_PASSES_MAX = 3
/** Maximum time that a call waits for `mesh nodes check`, which then continues in the background. */
const ANSWER_MS = 8_000
/** Maximum time that `mesh drain` waits for the pins, which then move in the background. */
const PINS_MS = 3_000
/** A node that will return hands its whole store over at a stop only up to these sizes, which take a few seconds. */
const WHOLE_STORE_BLOBS = 20_000
const WHOLE_STORE_BYTES = 2 * 1024 ** 3
/** Without the root's plan a node cannot tell which blobs are needed, so all count as needed. */
const NO_PLAN: HandOverPlan = { successors: [], outputs: [], sources: [], images: [], isCut: true }

export interface HandOverDeps
  extends
    Omit<HandOverPassDeps, 'newBlobs' | 'handedPins'>,
    Omit<HandOverReceiverDeps, 'handedPins'> {
  readonly storeDirectory: string
  readonly log: Logger
  readonly saver: BucketSaver | undefined
  readonly blobs: Pick<BlobTransfers, 'obtain' | 'push'> & {
    readonly index: Pick<BlobTransfers['index'], 'stores'>
  }
  readonly isOnlyRoot: boolean
  /** Returns whether the node's data directory ends with its process. */
  readonly isEphemeral: () => boolean
}

interface Passed {
  readonly check: NodeRemovalCheck
  readonly copiedBlobs: number
  readonly offered?: HandOverPassOptions['offered']
  readonly skipsOldBlobs?: boolean
  /** Number of available successors; undefined if the root is offline. */
  readonly successorCount: number | undefined
}

export class HandOver {
  readonly #deps: HandOverDeps & HandOverPassDeps
  readonly #handOverReceiver: HandOverReceiver
  /** Running scans for data that only this node has, keyed by whether they also copy that data. */
  readonly #checks = new Map<boolean, Promise<Passed>>()
  readonly #progress = new Map<boolean, RemovalCheckProgress>()
  #movingPins: Promise<NodeRemovalCheck> | undefined
  #isLeaving = false
  #last: Passed | undefined
  #copiedBlobs = 0

  constructor(deps: HandOverDeps) {
    this.#deps = {
      ...deps,
      newBlobs: followNewBlobs(deps.clock, deps.store),
      handedPins: new HandedPins(deps.storeDirectory),
    }
    this.#handOverReceiver = new HandOverReceiver(this.#deps)
  }

  async answer(call: HandOverCall): Promise<HandOverResponse> {
    switch (call.kind) {
      case 'bucket':
        return this.#deps.saver ? { bucket: await this.#deps.saver.currentState() } : {}
      case 'offer':
        if (this.#isLeaving) throw new MeshError('MESH0108', 'the node is stopping')
        return { lacking: await this.#handOverReceiver.answer(call.from, call.offer) }
      case 'check':
        return this.#check({ copies: call.handsOver })
      case 'pins':
        return { lonePins: await this.#lonePins(call) }
    }
  }

  /** Without `handsOver`, this asks no other node, so that a revocation need not wait. */
  async #lonePins({ handsOver }: { readonly handsOver: boolean }): Promise<LonePins> {
    const { clock, store, saver, handedPins, signal } = this.#deps
    const lacking = (): string[] => {
      const saved = new Set(saver?.pins.map(({ digest }) => digest))
      return handedPins
        .lackingAmong(store.pins)
        .filter(({ digest }) => !saved.has(digest))
        .map(cidOfPin)
    }
    const move = async (): Promise<NodeRemovalCheck> => {
      const options = { copies: true, proof: () => ({}), signal }
      return await new HandOverPass(
        this.#deps,
        await this.#askPlan('', signal),
        options,
      ).runForPins()
    }
    const count = lacking().length
    let problems: string[] = []
    if (handsOver && !store.pins.list().every(isImagePin)) {
      this.#movingPins ??= move().finally(() => (this.#movingPins = undefined))
      const late = { limitMs: PINS_MS, late: { problems: ['the hand-over continues'] } }
      ;({ problems } = await withTimeoutFallback<{ problems: string[] }>(
        clock,
        this.#movingPins,
        late,
      ))
    }
    const left = lacking()
    return {
      cids: left.slice(0, REPORT_ITEMS_MAX),
      count: left.length,
      movedCount: Math.max(0, count - left.length),
      problems,
    }
  }

  async #check(options: Pick<HandOverPassOptions, 'copies'>): Promise<HandOverResponse> {
    const { clock, isOnlyRoot } = this.#deps
    const running =
      this.#checks.get(options.copies) ??
      this.#runCheck(options).finally(() => this.#checks.delete(options.copies))
    this.#checks.set(options.copies, running)
    using limit = deadline(clock, ANSWER_MS, () => new Error('the check goes on'))
    try {
      const { check } = await raceWithAbort(running, limit.signal)
      const state = 'the node is the only root, and has the CA key and the members; see mesh backup'
      return { check: isOnlyRoot ? markUnsafeToRemove(check, state) : check, isVerified: true }
    } catch (error) {
      if (limit.signal.aborted) return this.#progress.get(options.copies) ?? {}
      throw error
    }
  }

  /** A check has no deadline, so the successors hash each copy once after its start. */
  async #runCheck({ copies }: Pick<HandOverPassOptions, 'copies'>): Promise<Passed> {
    const { clock, signal, store } = this.#deps
    const startMs = clock.nowMs()
    const proof = (): CopyProof => ({ hashedWithinMs: Math.floor(clock.nowMs() - startMs) })
    const onProgress = (blobs: number, { isIndexOnly = false }: CopyProof): void => {
      const storedBlobs = Math.max(blobs, store.stats().count)
      const phase = isIndexOnly ? 'copying' : 'verifying'
      this.#progress.set(copies, { progress: { phase, blobs, storedBlobs } })
    }
    onProgress(0, { isIndexOnly: copies })
    let passed: Passed | undefined
    for (let count = 1; ; count++) {
      passed = await this.#pass({ copies, proof, signal, onProgress, offered: passed?.offered })
      if (passed.check.isSafe || passed.copiedBlobs === 0 || count === FAILED_PASSES_MAX)
        return passed
    }
  }

  /** Repeats the hand-over until other nodes have all data, none accepts the rest, or the signal aborts. */
  async leave({
    rootWaitMs,
    signal,
  }: {
    readonly rootWaitMs: number
    readonly signal: AbortSignal
  }): Promise<void> {
    const { clock, self } = this.#deps
    this.#isLeaving = true
    let rootSeenAtMs = clock.nowMs()
    for (let failed = 0, safe = 0; ;) {
      const options = { copies: true, proof: () => ({}), signal, offered: this.#last?.offered }
      this.#last = await this.#pass({ ...options, isStop: true }).catch((error: unknown) => ({
        check: markUnsafeToRemove(safeToRemove(self().name), messageOf(error)),
        copiedBlobs: 0,
        successorCount: undefined,
      }))
      const { check, copiedBlobs, successorCount } = this.#last
      this.#copiedBlobs += copiedBlobs
      if (successorCount !== undefined) rootSeenAtMs = clock.nowMs()
      if (check.isSafe) {
        if (copiedBlobs === 0 || ++safe === SAFE_PASSES_MAX) return
      } else {
        const isHopeless =
          successorCount === undefined
            ? clock.nowMs() - rootSeenAtMs >= rootWaitMs
            : successorCount === 0 || (copiedBlobs === 0 && ++failed === FAILED_PASSES_MAX)
        if (isHopeless) return
        await sleep(clock, AGAIN_MS, signal).catch(() => undefined)
      }
      if (signal.aborted) return
    }
  }

  /** Logs the outcome of the last pass. */
  report(): void {
    const { log, isOnlyRoot } = this.#deps
    if (this.#last === undefined) return
    const { check, successorCount, skipsOldBlobs = false } = this.#last
    const copiedBlobs = this.#copiedBlobs
    if (check.isSafe)
      return log.info(
        { copiedBlobs },
        skipsOldBlobs ? NEEDED_HANDED_OVER_MESSAGE : HANDED_OVER_MESSAGE,
      )
    // No warning for a standalone node, which always keeps its data.
    log[isOnlyRoot && successorCount === 0 ? 'info' : 'warn'](
      { copiedBlobs, left: describeDataAtRisk(check), problems: check.problems },
      NOT_HANDED_OVER_MESSAGE,
    )
  }

  async #pass(given: HandOverPassOptions): Promise<Passed> {
    let plan: HandOverPlan | undefined
    let problem = 'no other store node is connected and stays'
    try {
      plan = await this.#wholePlan(given.signal)
    } catch (error) {
      problem = `the root was not reached: ${messageOf(error)}`
    }
    if (plan === undefined && !this.#isLeaving) throw new MeshError('MESH0120', problem)
    const options = { ...given, lacksRoot: plan === undefined }
    const skipsOldBlobs = options.isStop === true && this.#keepsOldBlobs(plan ?? NO_PLAN)
    const first = skipsOldBlobs ? undefined : await this.#copyAbsent(plan ?? NO_PLAN, options)
    const pass = new HandOverPass(this.#deps, plan ?? NO_PLAN, {
      ...options,
      offered: first?.offered ?? options.offered,
      // This node keeps its own copies, so the successors need not hash theirs.
      ...(skipsOldBlobs && { skipsOldBlobs, proof: () => ({ isIndexOnly: true }) }),
    })
    const check = await pass.run()
    const successorCount = plan?.successors.length
    const hasProblem = successorCount === undefined || (successorCount === 0 && !check.isSafe)
    return {
      check: hasProblem ? markUnsafeToRemove(check, problem) : check,
      copiedBlobs: (first?.copiedBlobs ?? 0) + pass.copiedBlobs,
      offered: pass.offered ?? options.offered,
      skipsOldBlobs,
      successorCount,
    }
  }

  /** Returns whether the node will return, and a whole hand-over would have to go through a large store or index. */
  #keepsOldBlobs({ isCut }: HandOverPlan): boolean {
    const { isEphemeral, self, store, caches, saver } = this.#deps
    const { count, bytes } = store.stats()
    const entryCount = saver === undefined ? 0 : caches.index.table.changesAtMost(0)
    const isLarge = Math.max(count, entryCount) > WHOLE_STORE_BLOBS || bytes > WHOLE_STORE_BYTES
    const scans = isCut || self().roles.includes('store') || caches.index.cacheSet.isReplica()
    return isLarge && scans && !isEphemeral()
  }

  /** Begins a hand-over with the data that has no copy at all, since verifying the rest may use up the deadline. */
  async #copyAbsent(
    plan: HandOverPlan,
    options: HandOverPassOptions,
  ): Promise<HandOverPass | undefined> {
    if (!options.copies || options.offered !== undefined) return undefined
    const pass = new HandOverPass(this.#deps, plan, {
      ...options,
      proof: () => ({ isIndexOnly: true }),
    })
    await pass.run()
    return pass
  }

  async #wholePlan(signal: AbortSignal): Promise<HandOverPlan> {
    const plan = await this.#askPlan('', signal)
    if (!plan.isCut) return plan
    const plans: HandOverPlan[] = []
    for (const prefix of '0123456789abcdef') plans.push(await this.#askPlan(prefix, signal))
    return {
      ...plan,
      outputs: plans.flatMap(({ outputs }) => outputs),
      sources: plans.flatMap(({ sources }) => sources),
      isCut: plans.some(({ isCut }) => isCut),
    }
  }

  async #askPlan(prefix: string, signal: AbortSignal): Promise<HandOverPlan> {
    const { clock, ask, self } = this.#deps
    using limit = deadline(clock, PLAN_MS, () => new Error('it did not answer in time'), signal)
    const order: HandOverPlanRequest = { node: self().peerId, isLeaving: this.#isLeaving, prefix }
    const { packed } = await raceWithAbort(
      callRoute(ask, 'POST /api/hand-over-plan', EncodedHandOverResponse, { body: order }),
      limit.signal,
    )
    return decodeObject(HandOverPlan, Buffer.from(packed, 'base64'), 'plan of a hand-over')
  }
}
