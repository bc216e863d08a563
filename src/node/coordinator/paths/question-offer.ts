/** Turns a question of the scheduler into an offer for the rule of store paths. */
import type { Offer } from '../../../nix/paths/path-agreement.ts'
import type { PathQuestion } from '../../../scheduler/state/events.ts'

/** A job's log becomes that of its derivation before its outputs are judged, so only a supplier's sources may wait. */
export const mayDefer = ({ job, by }: PathQuestion): boolean => job === undefined && by.maySupply

export function offerOf(question: PathQuestion, closures: Offer['closures']): Offer {
  const { by, job, built, imports = [], isCached = false, isWanted = false } = question
  return job === undefined
    ? { kind: 'inputs', closures, by, imports, mayDefer: mayDefer(question) }
    : { kind: 'outputs', closures, by, job, built, isCached, isWanted }
}
