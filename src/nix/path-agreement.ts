/**
 * The rule that gives a store path one content in a mesh (ADR 64): the first content that the root sees stays, and
 * takes the place of any other in every closure. This module is pure. Its caller reads closures and stores decisions.
 */
import { sha256, type BlobRef, type Digest } from '../wire/core/digest.ts'
import type { PathDecision } from '../wire/jobs/path-decisions.ts'
import { closureOf, encodeClosure, type Closure, type NixObject } from './closure.ts'
import { contentAddressOf } from './content-address.ts'

export const contentIdOf = ({ path, nar, references }: NixObject): Digest =>
  sha256([path, nar.sha256, ...references].join('\n'))

export interface OfferedClosure {
  readonly ref: BlobRef
  readonly objects: Closure
  /** The path that a job or an upload has made, if this is its closure. Undefined for the input of a job. */
  readonly output?: string | undefined
}

export interface Offer {
  readonly closures: readonly OfferedClosure[]
  readonly built?: PathDecision['built']
  /** Whether the outputs may be older than a drop, as those of a cache hit are. They must not undo it. */
  readonly isCached?: boolean
  /** The paths that the job of these inputs imports. No other input may have a dropped path. */
  readonly imports?: readonly string[]
  /** Whether a client waits for all outputs, so that each must be served. */
  readonly isWanted?: boolean
  /** Whether the output is an upload, which is discarded, and not replaced, if the mesh has other contents. */
  readonly isUpload?: boolean
}

export interface KnownContents {
  decisionOf(path: string): PathDecision | undefined
  /** Returns the objects of a decision's closure, `lost` if no node has them, and undefined if that is not known yet. */
  closureAt(ref: BlobRef): Closure | 'lost' | undefined
}

export type Agreement =
  /** The caller must try to fetch these closures, and ask again. */
  | { readonly kind: 'undecided'; readonly closures: readonly BlobRef[] }
  | { readonly kind: 'dropped'; readonly path: string }
  | {
      readonly kind: 'agreed'
      /** One for each offered closure. It is the same object if nothing in it was replaced. */
      readonly closures: readonly OfferedClosure[]
      readonly decisions: readonly PathDecision[]
      /** The offered outputs for which the mesh keeps other contents. */
      readonly refused: readonly string[]
      /** The outputs that became valid beside those, although they come from another build. */
      readonly mixed: readonly string[]
    }

/** Returns the closures with the mesh's content at each path, and the decisions for paths that had none. */
export function agreeOn(offer: Offer, known: KnownContents): Agreement {
  const outputs = offer.closures.flatMap(({ objects, output = '' }) => objects.get(output) ?? [])
  const choices = new Choices(known)
  // The outputs come first, since one closure may contain another output.
  for (const object of outputs) choices.choose(object)
  const refused = outputs.filter((object) => !choices.isKept(object)).map(({ path }) => path)
  if (offer.isUpload === true && refused.length > 0)
    return { kind: 'agreed', closures: [], decisions: [], refused, mixed: [] }
  const closures = offer.closures.map((offered) => choices.applyTo(offered))
  const dropped = droppedPathIn({ ...offer, closures }, known, choices)
  if (dropped !== undefined && choices.unknown.size === 0) return { kind: 'dropped', path: dropped }
  const fresh = outputs.filter(({ path }) => choices.isOpen(path)).map(({ path }) => path)
  // The outputs of one build stay together: if one is refused, another is valid only once something needs it.
  const withheld = new Set(
    refused.length === 0 || offer.isWanted === true
      ? []
      : fresh.filter((path) => known.decisionOf(path) === undefined),
  )
  const decisions = new Map<string, PathDecision>()
  for (const { ref, objects, output } of closures) {
    if (withheld.has(output ?? '')) continue
    for (const object of objects.values()) {
      const { path } = object
      const before = known.decisionOf(path)
      const { droppedAtWall } = before ?? {}
      const decision = {
        ...{ path, content: contentIdOf(object), closure: ref },
        ...(droppedAtWall !== undefined && { droppedAtWall }),
      }
      if (path === output && choices.isOpen(path)) {
        const siblings = fresh.filter((other) => other !== path && !withheld.has(other))
        const { built } = offer
        decisions.set(path, {
          ...decision,
          ...(siblings.length > 0 && { siblings }),
          ...(built && { built }),
        })
      } else if (path === output) {
        // A whole closure serves builds best. An upload has only its object, and replaces only what is lost.
        if (before === undefined || before.closure.digest === ref.digest) continue
        if (isWhole(objects) || choices.closureOf(before) === undefined)
          decisions.set(path, { ...before, closure: ref })
      } else if (choices.isOpen(path) && !decisions.has(path)) {
        // A source has only one possible content, and is served only if an output refers to it.
        const isSource = contentAddressOf(object) !== undefined
        if (isSource ? output !== undefined : before?.isDropped !== true)
          decisions.set(path, decision)
      }
    }
  }
  if (choices.unknown.size > 0)
    return { kind: 'undecided', closures: [...choices.unknown.values()] }
  const mixed = refused.length === 0 ? [] : fresh.filter((path) => decisions.has(path))
  return { kind: 'agreed', closures, decisions: [...decisions.values()], refused, mixed }
}

/** Returns a path whose drop the offer would undo or ignore. */
function droppedPathIn(offer: Offer, known: KnownContents, choices: Choices): string | undefined {
  const { isCached = false, built, imports = [] } = offer
  for (const { objects, output } of offer.closures)
    for (const object of objects.values()) {
      const { path } = object
      const decision = known.decisionOf(path)
      if (decision === undefined || !choices.isOpen(path)) continue
      const { isDropped = false, droppedAtWall = -1, content } = decision
      const isOld =
        (isDropped && content === contentIdOf(object)) || (built?.atWall ?? 0) <= droppedAtWall
      if (path === output && isCached && isOld) return path
      const isUsed = output === undefined && !imports.includes(path)
      if (isUsed && isDropped && contentAddressOf(object) === undefined) return path
    }
  return undefined
}

/** The object that each path has within one offer. */
class Choices {
  /** The closures of decisions that contradict the offer, and that the caller has not looked for. */
  readonly unknown = new Map<Digest, BlobRef>()
  readonly #known: KnownContents
  readonly #chosen = new Map<string, { readonly object: NixObject; readonly from?: Closure }>()
  readonly #open = new Set<string>()

  constructor(known: KnownContents) {
    this.#known = known
  }

  /** Whether the mesh has no content for the path, so that the offered one is chosen. */
  isOpen(path: string): boolean {
    return this.#open.has(path)
  }

  isKept(object: NixObject): boolean {
    return isSame(this.choose(object).object, object)
  }

  choose(object: NixObject): { readonly object: NixObject; readonly from?: Closure } {
    const chosen = this.#chosen.get(object.path) ?? this.#decide(object)
    this.#chosen.set(object.path, chosen)
    return chosen
  }

  #decide(object: NixObject): { readonly object: NixObject; readonly from?: Closure } {
    const decision = this.#known.decisionOf(object.path)
    if (decision !== undefined && decision.isDropped !== true) {
      if (decision.content === contentIdOf(object)) return { object }
      const from = this.closureOf(decision)
      const kept = from?.get(object.path)
      if (from !== undefined && kept !== undefined) return { object: kept, from }
    }
    this.#open.add(object.path)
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

  /** Returns the objects of the decision's closure, if the caller has found it. */
  closureOf({ closure }: PathDecision): Closure | undefined {
    const found = this.#known.closureAt(closure)
    if (found === undefined) this.unknown.set(closure.digest, closure)
    return found === 'lost' ? undefined : found
  }

  #decided(path: string): NixObject | undefined {
    const decision = this.#known.decisionOf(path)
    return decision && this.closureOf(decision)?.get(path)
  }
}

const isWhole = (objects: Closure): boolean =>
  objects.values().every(({ references }) => references.every((path) => objects.has(path)))

const isSame = (a: NixObject, b: NixObject): boolean => a === b || contentIdOf(a) === contentIdOf(b)
