/**
 * Makes the decision about each pinned path name a pinned closure, so that every node finds the path where it is kept.
 * Reading the decisions also keeps them in the index, which evicts the least recently used.
 */
import { plural } from '../../../base/units.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import type { Closure } from '../../../nix/closure.ts'
import { decidedContentOf, isDecidedAs } from '../../../nix/content-id.ts'
import { hashPartOfPath, isDerivation } from '../../../nix/store-path.ts'
import type { ImageNameTable } from '../../../scheduler/state/images.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { PathDecision } from '../../../wire/jobs/path-decisions.ts'
import type { PathDecisionTable } from './decision-table.ts'

const ROUND_MS = 3_600_000
const RETRY_MS = 30_000

interface Deps {
  readonly table: PathDecisionTable
  readonly images: ImageNameTable
  readonly nixObjects: Pick<NixObjects, 'read'>
}

export class PinnedDecisions {
  readonly #deps: Deps
  /** The paths of each pinned closure that the mesh does not serve from it. */
  readonly #unserved = new Map<Digest, readonly string[]>()

  constructor(deps: Deps) {
    this.#deps = deps
  }

  problemOf(digest: Digest): string | undefined {
    const [first, ...others] = this.#unserved.get(digest) ?? []
    const more = others.length === 0 ? '' : ` and ${plural(others.length, 'other path')}`
    return first && `the mesh has dropped the pinned content of ${first}${more}`
  }

  /** Looks at all pins, and returns the delay until the next round. */
  async round(signal: AbortSignal): Promise<number> {
    const { images, nixObjects } = this.#deps
    for (const digest of this.#unserved.keys())
      if (!images.isPin(digest)) this.#unserved.delete(digest)
    let delayMs = ROUND_MS
    for (const { digest, size } of images.list().filter(({ pin }) => pin !== undefined)) {
      const closure = await nixObjects.read({ digest, size }, signal)
      if (closure === undefined) delayMs = RETRY_MS
      else await this.pointTo({ digest, size }, closure)
    }
    return delayMs
  }

  /** A pin decides no content: it neither undoes a drop, nor replaces what came after one. */
  async pointTo(ref: BlobRef, closure: Closure): Promise<void> {
    const { table, images } = this.#deps
    const objects = [...closure.values()].filter(({ path }) => !isDerivation(path))
    const lookup = await table.load(objects.map(({ path }) => hashPartOfPath(path)))
    if (!images.isPin(ref.digest)) return
    const unserved: string[] = []
    const moved: PathDecision[] = []
    for (const object of objects) {
      const now = lookup(hashPartOfPath(object.path))
      if (now === undefined || now.isDropped === true || !isDecidedAs(now, object))
        unserved.push(object.path)
      else if (now.pinnedIn !== now.closure.digest || !table.isPinned(now))
        moved.push({ ...now, ...decidedContentOf(object), closure: ref, pinnedIn: ref.digest })
    }
    this.#unserved.set(ref.digest, unserved)
    await table.write(moved)
  }
}
