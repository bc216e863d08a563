/**
 * Decides which content each store path of Nix and Guix has in the mesh (ADR 64). It does the I/O for the rule in
 * src/nix/path-agreement.ts: it reads closures, and assembles those in which an object is replaced.
 */
import type { Logger } from 'pino'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { sleep, type Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import type { ObjectIndex } from '../../../gateway/nix/object-index.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { encodeClosure, type Closure } from '../../../nix/closure.ts'
import {
  agreeOn,
  type Agreement,
  type Offer,
  type OfferedClosure,
} from '../../../nix/path-agreement.ts'
import { hashPartOfPath, isDerivation } from '../../../nix/store-path.ts'
import type { PathAnswer, PathQuestion } from '../../../scheduler/state/events.ts'
import type { BlobStore } from '../../../store/blob-store.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { PathDecision } from '../../../wire/jobs/path-decisions.ts'
import { DECISION_CACHE_MS } from '../../../wire/jobs/nix-object-messages.ts'
import type { Entry } from '../../../wire/core/tree.ts'
import type { BlobTransfers } from '../../blobs/blobs.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { PathDecisionTable } from './decision-table.ts'

/** Maximum number of closures that are remembered to have only the mesh's contents. */
const AGREED_MAX = 100_000
const QUESTIONS_AT_ONCE = 64
const READS_AT_ONCE = 8
const RETRY_MS = 1_000

interface NixPathAuthorityDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly driver: SchedulerDriver
  readonly objects: ObjectIndex
  readonly nixObjects: Pick<NixObjects, 'read' | 'unpackKept' | 'unpackRivalsOf'>
  readonly store: BlobStore
  readonly blobs: Pick<BlobTransfers, 'obtain'>
  /** Records that this node has the whole tree. */
  readonly provide: (entry: Entry) => void
  /** Called with the peer id of a node whose outputs have become valid. */
  readonly onBuilt: (peerId: string) => void
  readonly signal: AbortSignal
}

type Decided = Exclude<Agreement, { kind: 'undecided' }>

export class NixPathAuthority {
  readonly table: PathDecisionTable
  readonly #deps: NixPathAuthorityDeps
  /** The value is `#version` at the time of the comparison. */
  readonly #agreed = new BoundedMap<Digest, number>(AGREED_MAX)
  /** At most one question waits for each step. */
  readonly #waiting = new Set<PathQuestion>()
  #answeringCount = 0
  /** The number of paths whose content was dropped or replaced. */
  #changeCount = 0

  constructor(deps: NixPathAuthorityDeps) {
    this.#deps = deps
    this.table = new PathDecisionTable({ ...deps, read: (closure) => this.#read(closure) })
  }

  get #version(): number {
    return this.#changeCount + this.#deps.driver.scheduler.state.nodeFacts.revoked.size
  }

  /** Answers the scheduler with an `agreed` event, also after an error. */
  ask(question: PathQuestion): void {
    this.#waiting.add(question)
    if (this.#answeringCount < QUESTIONS_AT_ONCE) void this.#answerAll()
  }

  async #answerAll(): Promise<void> {
    const { driver, log, signal } = this.#deps
    this.#answeringCount += 1
    for (const question of this.#waiting) {
      this.#waiting.delete(question)
      const answer = await this.#answer(question).catch((error: unknown): PathAnswer => {
        if (!signal.aborted) log.warn({ err: error }, 'store paths were not compared')
        return { id: question.id, closures: question.closures.map(refOf) }
      })
      if (signal.aborted) break
      driver.apply({ type: 'agreed', ...answer })
    }
    this.#answeringCount -= 1
  }

  /** A closure that no node has stays as it is. The job that needs it then reports it, and it is rebuilt or awaited. */
  async #answer({ id, closures, ...origin }: PathQuestion): Promise<PathAnswer> {
    const unchecked = closures.filter(
      ({ digest, output }) => output !== undefined || this.#agreed.get(digest) !== this.#version,
    )
    const read = await mapLimited(unchecked, READS_AT_ONCE, async ({ output, ...ref }) => {
      const objects = await this.#patiently(() => this.#read(ref))
      return objects === undefined ? [] : [{ ref, objects, output }]
    })
    const offered = read.flat()
    const decided = await this.agree({ ...origin, closures: offered })
    if (decided.kind === 'dropped')
      return { id, closures: closures.map(refOf), dropped: decided.path }
    if (origin.built !== undefined) this.#deps.onBuilt(origin.built.by)
    const agreedOf = ({ digest, output }: PathQuestion['closures'][number]): BlobRef | undefined =>
      decided.closures[
        offered.findIndex((one) => one.ref.digest === digest && one.output === output)
      ]?.ref
    const { refused, mixed } = decided
    return { id, closures: closures.map((one) => agreedOf(one) ?? refOf(one)), refused, mixed }
  }

  /**
   * Compares closures with the mesh's contents. The decisions take effect at once, and are durable before any later
   * journal record. Throws MESH0501 if a closure must be changed, and no node has it.
   */
  async agree(offer: Offer): Promise<Decided> {
    for (const { objects } of offer.closures)
      await this.#deps.nixObjects.unpackRivalsOf([...objects.values()])
    const fetched = new Map<Digest, Closure | 'lost'>()
    const wanted = new Set<string>()
    const want = (objects: Closure): void => {
      for (const { path, references } of objects.values())
        for (const one of [path, ...references]) wanted.add(one)
    }
    for (const { objects } of offer.closures) want(objects)
    const assembled = new Set(offer.closures.map(({ ref }) => ref.digest))
    for (;;) {
      const lookup = await this.table.load(wanted.values().map(hashPartOfPath))
      const decisionOf = (path: string): PathDecision | undefined => lookup(hashPartOfPath(path))
      const agreement = agreeOn(offer, {
        decisionOf,
        closureAt: ({ digest }) => fetched.get(digest),
      })
      if (agreement.kind === 'dropped') return agreement
      if (agreement.kind === 'undecided') {
        for (const ref of agreement.closures) {
          const objects = await this.#patiently(() => this.#fetch(ref))
          fetched.set(ref.digest, objects ?? 'lost')
          if (objects !== undefined) want(objects)
        }
        continue
      }
      const unassembled = agreement.closures.filter(({ ref }) => !assembled.has(ref.digest))
      if (unassembled.length === 0) {
        this.#commit(agreement, decisionOf)
        return agreement
      }
      // Other decisions can be made meanwhile, so the rule is applied again.
      await this.#assemble(offer.closures, unassembled)
      for (const { ref } of unassembled) assembled.add(ref.digest)
    }
  }

  #commit(
    { closures, decisions }: Extract<Agreement, { kind: 'agreed' }>,
    decisionOf: (path: string) => PathDecision | undefined,
  ): void {
    for (const { path, content } of decisions) {
      const before = decisionOf(path)
      if (before === undefined || (before.content === content && !before.isDropped)) continue
      this.#changeCount += 1
      if (before.isDropped) continue
      this.#deps.log.warn({ path }, 'store path got other contents, since no node has the first')
    }
    void this.table.write(decisions)
    const decided = new Set(decisions.map(({ path }) => path))
    const isValid = (path: string): boolean => decided.has(path) || decisionOf(path) !== undefined
    const isDropped = (path: string): boolean =>
      !decided.has(path) && decisionOf(path)?.isDropped === true
    for (const { ref, objects, output } of closures)
      if ((output === undefined || isValid(output)) && !objects.keys().some(isDropped))
        this.#agreed.setNewest(ref.digest, this.#version)
  }

  /** Stores the changed closures whole on this node, since nodes fetch a tree from the holders of its listing. */
  async #assemble(
    offered: readonly OfferedClosure[],
    changed: readonly OfferedClosure[],
  ): Promise<void> {
    const { store, blobs, provide, signal } = this.#deps
    const relevant = offered.filter(({ objects }) =>
      changed.some((one) => objects.values().some((kept) => one.objects.get(kept.path) === kept)),
    )
    for (const { ref } of relevant)
      await blobs.obtain([{ kind: 'dir', ...ref }], { peers: [], signal })
    for (const { objects } of changed) {
      const { entry, blobs: metadata } = encodeClosure(objects)
      for (const [ref, bytes] of metadata) await store.put(bytes, ref)
      // This finds all files here, and announces the tree.
      await blobs.obtain([entry], { peers: [], signal })
      provide(entry)
    }
  }

  #read(closure: BlobRef): Promise<Closure | undefined> {
    return this.#deps.nixObjects.read(closure, this.#deps.signal)
  }

  /** Downloads a whole closure. Returns undefined if no online node has it. */
  async #fetch(closure: BlobRef): Promise<Closure | undefined> {
    const { blobs, signal } = this.#deps
    try {
      await blobs.obtain([{ kind: 'dir', ...closure }], { peers: [], signal })
    } catch (error) {
      if (hasCode(error, 'MESH0501')) return undefined
      throw error
    }
    return this.#read(closure)
  }

  /** Repeats a search while the nodes reconnect after a restart or a fail-over, when nothing is known to be lost. */
  async #patiently<T>(find: () => Promise<T | undefined>): Promise<T | undefined> {
    const { clock, driver, signal } = this.#deps
    for (;;) {
      const found = await find()
      if (found !== undefined || clock.nowMs() >= driver.scheduler.recoveringUntilMs) return found
      await sleep(clock, RETRY_MS, signal)
    }
  }

  /** Drops the paths and the other outputs of their builds, and returns all these. Throws MESH0601 and changes nothing. */
  async drop(paths: readonly string[]): Promise<string[]> {
    const { clock, signal } = this.#deps
    await this.#deps.nixObjects.unpackKept(paths)
    const named = await this.table.load(paths.map(hashPartOfPath))
    const unknown = paths.find((path) => named(hashPartOfPath(path))?.path !== path)
    if (unknown !== undefined)
      throw new MeshError('MESH0601', `the mesh has no ${unknown}`, {
        hints: isDerivation(unknown) ? ['name an output of the derivation'] : [],
      })
    const siblings = paths.flatMap((path) => named(hashPartOfPath(path))?.siblings ?? [])
    const hashes = [...new Set([...paths, ...siblings].map(hashPartOfPath))]
    const lookup = await this.table.load(hashes)
    const dropped = hashes.flatMap((hash) => lookup(hash) ?? [])
    this.#changeCount += 1
    const droppedAtWall = clock.wallMs()
    await this.table.write(dropped.map((one) => ({ ...one, isDropped: true, droppedAtWall })))
    // Afterwards no connected node uses an answer that it got before.
    await sleep(clock, DECISION_CACHE_MS, signal)
    return dropped.map(({ path }) => path)
  }
}

const refOf = ({ digest, size }: BlobRef): BlobRef => ({ digest, size })
