/**
 * Makes the decision about each pinned path name a pinned closure, so that every node finds the path where it is kept.
 * Reading the decisions also keeps them in the index, which evicts the least recently used.
 */
import type { Clock } from '../../../base/clock.ts'
import { messageOf } from '../../../base/errors.ts'
import { plural } from '../../../base/units.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import type { Closure } from '../../../nix/archives/closure.ts'
import { decidedContentOf, isDecidedAs } from '../../../nix/paths/content-id.ts'
import { hashPartOfPath, isDerivation } from '../../../nix/encoding/store-path.ts'
import type { ImageNameTable } from '../../../scheduler/state/images.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { NamedImage } from '../../../wire/images/images.ts'
import type { PathDecision } from '../../../wire/jobs/path-decisions.ts'
import type { PathDecisionTable } from './decision-table.ts'

const ROUND_MS = 3_600_000
const RETRY_MS = 30_000

interface Deps {
  readonly clock: Clock
  readonly table: Pick<PathDecisionTable, 'load' | 'write' | 'isPinned'>
  readonly images: ImageNameTable
  readonly nixObjects: Pick<NixObjects, 'read'>
  /** Gives the pin the closure that the mesh serves. */
  readonly renew: (named: NamedImage, closure: Closure) => Promise<void>
}

/** The paths of a pinned closure that the mesh does not serve from it. */
interface Unserved {
  /** The pinned closures from which it serves some. */
  readonly hosts: ReadonlySet<Digest>
  readonly dropped: readonly string[]
  /** The mesh serves other contents for these. */
  readonly replaced: readonly string[]
  /** Why the pin could not follow them. */
  readonly failure?: string
}

function namesOf([first, ...others]: readonly string[]): string {
  return others.length === 0 ? `${first}` : `${first} and ${plural(others.length, 'other path')}`
}

export class PinnedDecisions {
  readonly #deps: Deps
  readonly #unserved = new Map<Digest, Unserved>()
  /** Two pins that moved one decision at once would both take it for their own. */
  readonly #pointing = new SerialQueue()
  #allDueAtMs = -Infinity
  #due = new Set<Digest>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  problemOf(digest: Digest): string | undefined {
    const { dropped = [], replaced = [], failure } = this.#unserved.get(digest) ?? {}
    if (replaced.length > 0)
      return `the new content of ${namesOf(replaced)} is not pinned yet${failure === undefined ? '' : `: ${failure}`}`
    if (dropped.length === 0) return undefined
    return `the mesh has dropped the pinned content of ${namesOf(dropped)}; the pin takes the next content that is built or uploaded`
  }

  /** Makes the next round read all pins. */
  outdate(): void {
    this.#allDueAtMs = -Infinity
  }

  /** Reads the pins whose paths may have lost their host, and all once an hour. Returns the delay until the next round. */
  async round(signal: AbortSignal): Promise<number> {
    const { clock, images, nixObjects } = this.#deps
    const pins = images.list().filter(({ pin }) => pin !== undefined)
    const digests = new Set(pins.map(({ digest }) => digest))
    for (const digest of this.#unserved.keys())
      if (!digests.has(digest)) this.#unserved.delete(digest)
    if (clock.nowMs() >= this.#allDueAtMs) {
      this.#allDueAtMs = clock.nowMs() + ROUND_MS
      this.#due = new Set(digests)
    }
    let delayMs = ROUND_MS
    for (const named of pins) {
      const { digest, size } = named
      const known = this.#unserved.get(digest)
      const isServed = known?.replaced.length === 0 && known.hosts.isSubsetOf(digests)
      if (isServed && !this.#due.has(digest)) continue
      const closure = await nixObjects.read({ digest, size }, signal)
      if (closure === undefined || !(await this.#review(named, closure, signal))) delayMs = RETRY_MS
      else this.#due.delete(digest)
    }
    return Math.max(0, Math.min(delayMs, this.#allDueAtMs - clock.nowMs()))
  }

  /** Returns false if the pin should follow a new content, and could not. */
  async #review(named: NamedImage, closure: Closure, signal: AbortSignal): Promise<boolean> {
    const { digest, size } = named
    await this.pointTo({ digest, size }, closure)
    const unserved = this.#unserved.get(digest)
    if (unserved === undefined || unserved.replaced.length === 0) return true
    try {
      await this.#deps.renew(named, closure)
      return true
    } catch (error) {
      signal.throwIfAborted()
      this.#unserved.set(digest, { ...unserved, failure: messageOf(error) })
      return false
    }
  }

  /** A pin decides no content: it neither undoes a drop, nor replaces what came after one. */
  pointTo(ref: BlobRef, closure: Closure): Promise<void> {
    return this.#pointing.run(() => this.#pointTo(ref, closure))
  }

  async #pointTo(ref: BlobRef, closure: Closure): Promise<void> {
    const { table, images } = this.#deps
    const objects = [...closure.values()].filter(({ path }) => !isDerivation(path))
    const lookup = await table.load(objects.map(({ path }) => hashPartOfPath(path)))
    if (!images.isPin(ref.digest)) return
    const dropped: string[] = []
    const replaced: string[] = []
    const hosts = new Set<Digest>()
    const moved: PathDecision[] = []
    for (const object of objects) {
      const now = lookup(hashPartOfPath(object.path))
      if (now === undefined || now.isDropped === true) dropped.push(object.path)
      else if (!isDecidedAs(now, object)) replaced.push(object.path)
      else if (now.pinnedIn === now.closure.digest && table.isPinned(now)) hosts.add(now.pinnedIn)
      else {
        // The pins that have this path too do not know its new host.
        if (table.isPinned(now)) this.outdate()
        moved.push({ ...now, ...decidedContentOf(object), closure: ref, pinnedIn: ref.digest })
      }
    }
    await table.write(moved)
    this.#unserved.set(ref.digest, { hosts, dropped, replaced })
  }
}
