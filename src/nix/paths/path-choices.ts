/** The part of the rule in path-agreement.ts that chooses between an offered object and the mesh's. Pure. */
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { PathDecision } from '../../wire/jobs/path-decisions.ts'
import { closureOf, encodeClosure, type Closure, type NixObject } from '../archives/closure.ts'
import { contentIdOf, filesIdOf } from './content-id.ts'

export interface OfferedClosure {
  readonly ref: BlobRef
  readonly objects: Closure
  /** The path that a job or an upload has made, if this is its closure. Undefined for the input of a job. */
  readonly output?: string | undefined
}

export interface KnownContents {
  /** Returns the decision about the path's hash part, which may be for another name. */
  decisionOf(path: string): PathDecision | undefined
  /** Returns the objects of a decision's closure, `lost` if no node has them, and undefined if that is not known yet. */
  closureAt(ref: BlobRef): Closure | 'lost' | undefined
  isPinned(decision: PathDecision): boolean
}

interface Choice {
  readonly object: NixObject
  /** The closure that has the object, unless it is the offered one. */
  readonly from?: Closure
}

/** The object that each path has within one offer. */
export class PathChoices {
  /** The decisions that contradict the offer, and that must stay although no connected node has their content. */
  readonly lostPinned: PathDecision[] = []
  readonly #known: KnownContents
  /** The closures of decisions that the caller has not looked for. */
  readonly #unknown = new Map<Digest, BlobRef>()
  readonly #mayDisprove: (object: NixObject) => boolean
  readonly #chosen = new Map<string, Choice>()
  /** The value is the decision that the offered object must disprove. */
  readonly #open = new Map<string, PathDecision | undefined>()

  /** `mayDisprove` says whether an object claims to be the only content that its path can have. */
  constructor(known: KnownContents, mayDisprove: (object: NixObject) => boolean) {
    this.#known = known
    this.#mayDisprove = mayDisprove
  }

  /** Whether the offered object is chosen although the mesh does not have it. */
  isOpen(path: string): boolean {
    return this.#open.has(path)
  }

  /** Returns the decision that an open path contradicts. */
  rivalOf(path: string): PathDecision | undefined {
    return this.#open.get(path)
  }

  /** Returns the decision about this very name. */
  decisionOf(path: string): PathDecision | undefined {
    const decision = this.#known.decisionOf(path)
    return decision?.path === path ? decision : undefined
  }

  /** Whether the root has accepted this closure as that of one of its paths. */
  isDecidedClosure({ ref, objects }: OfferedClosure): boolean {
    return objects.keys().some((path) => {
      const decision = this.decisionOf(path)
      return decision?.closure.digest === ref.digest && decision.isDropped !== true
    })
  }

  isKept(object: NixObject): boolean {
    return isSame(this.choose(object).object, object)
  }

  choose(object: NixObject): Choice {
    const chosen = this.#chosen.getOrInsertComputed(object.path, () => this.#decide(object))
    return chosen
  }

  #decide(object: NixObject): Choice {
    const { path } = object
    const decision = this.#known.decisionOf(path)
    let rival: PathDecision | undefined
    if (decision !== undefined && decision.isDropped !== true) {
      if (decision.content === contentIdOf(object) && decision.files === filesIdOf(object))
        return { object }
      // In Guix, a fixed output with references has the path of a source with the same files, which has none.
      const hasOtherFiles = decision.files !== filesIdOf(object)
      if (decision.path !== path || (hasOtherFiles && this.#mayDisprove(object))) rival = decision
      else {
        const from = this.#closureOf(decision)
        const kept = from?.get(path)
        if (from !== undefined && kept !== undefined) return { object: kept, from }
        if (this.#known.isPinned(decision)) this.lostPinned.push(decision)
      }
    }
    this.#open.set(path, rival)
    return { object }
  }

  /** Replaces the objects that the mesh has with other contents. Such an object may have other references too. */
  applyTo(offered: OfferedClosure): OfferedClosure {
    const objects = new Map<string, NixObject>()
    const pending = [...offered.objects.values()].toReversed()
    let isChanged = false
    for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
      if (objects.has(next.path)) continue
      const { object, from } = this.choose(next)
      objects.set(object.path, object)
      isChanged ||= !isSame(object, next)
      if (from === undefined && offered.objects.has(object.path)) continue
      for (const path of object.references) {
        if (objects.has(path) || offered.objects.has(path)) continue
        const referenced = from?.get(path) ?? this.#decided(path)
        if (referenced !== undefined) pending.push(referenced)
      }
    }
    if (!isChanged) return offered
    const { output } = offered
    const kept = output !== undefined && isWhole(objects) ? closureOf(objects, [output]) : objects
    const { digest, size } = encodeClosure(kept).entry
    return { ref: { digest, size }, objects: kept, output }
  }

  /**
   * Returns the closures that the caller must look for: those that contradict the offer, and those that one of `chosen`
   * replaces only if they are lost.
   */
  unknownAmong(chosen: readonly OfferedClosure[]): BlobRef[] {
    for (const { ref, objects, output } of chosen) {
      if (output === undefined || this.isOpen(output) || isWhole(objects)) continue
      const before = this.decisionOf(output)
      if (before !== undefined && before.closure.digest !== ref.digest) this.#closureOf(before)
    }
    return [...this.#unknown.values()]
  }

  /** Returns the objects of the decision's closure, if the caller has found it. */
  #closureOf({ closure }: PathDecision): Closure | undefined {
    const found = this.#known.closureAt(closure)
    if (found === undefined) this.#unknown.set(closure.digest, closure)
    return found === 'lost' ? undefined : found
  }

  #decided(path: string): NixObject | undefined {
    const decision = this.decisionOf(path)
    return decision && this.#closureOf(decision)?.get(path)
  }
}

export const isWhole = (objects: Closure): boolean =>
  objects.values().every(({ references }) => references.every((path) => objects.has(path)))

const isSame = (a: NixObject, b: NixObject): boolean =>
  a === b || (contentIdOf(a) === contentIdOf(b) && filesIdOf(a) === filesIdOf(b))
