/**
 * Applies the rule of path-agreement.ts for one member (ADR 20). A member who may not supply is a supplier in a table of
 * its own, which lies below the mesh's: an offer with an unproven path makes decisions only there. Pure.
 */
import { supplierOf, type PathDecision } from '../../wire/jobs/path-decisions.ts'
import { agreeOn, type Agreement, type Known, type Offer } from './path-agreement.ts'
import { refusal } from './path-origin.ts'
import { supplyAdviceFor } from './supply-advice.ts'

export interface KnownToMember extends Known {
  /** Like `decisionOf`, in the table of the offer's member. */
  privateDecisionOf(path: string): PathDecision | undefined
}

export type MemberAgreement =
  | Exclude<Agreement, { kind: 'unproven' | 'agreed' }>
  | (Extract<Agreement, { kind: 'agreed' }> & {
      /** The path that makes the offer private. Its decisions then belong in the member's table. */
      readonly unproven?: string
    })

export function agreeForMember(offer: Offer, known: KnownToMember): MemberAgreement {
  const sharedOf = (path: string): PathDecision | undefined => {
    const decision = known.decisionOf(path)
    return decision?.isDropped === true ? undefined : decision
  }
  const ownOf = (path: string): PathDecision | undefined =>
    sharedOf(path) === undefined ? known.privateDecisionOf(path) : undefined
  const shared =
    (offer.by.maySupply ? undefined : privatePathIn(offer, ownOf)) ?? agreeOn(offer, known)
  if (shared.kind !== 'unproven') return shared
  const { by } = offer
  if (offer.kind === 'upload' && !offer.mayBePrivate) {
    const reason = `is no source, no upstream of the root has signed it, and ${by.user} may not supply store paths; ${supplyAdviceFor(by.user)}`
    return { kind: 'rejected', refusal: refusal('MESH0603', shared, reason) }
  }
  const own = agreeOn(
    { ...offer, by: { ...by, maySupply: true } },
    {
      ...known,
      decisionOf: (path) => ownOf(path) ?? known.decisionOf(path),
      isPinned: () => false,
    },
  )
  if (own.kind === 'unproven') throw new Error(`${own.path} is unproven for a supplier`)
  if (own.kind !== 'agreed') return own
  const decisions = own.decisions
    .filter(({ path, content }) => sharedOf(path)?.content !== content)
    .map(withoutHistory)
  return { ...own, decisions, unproven: shared.path }
}

/** An output is judged anew, since its job or its signature may prove it now. */
function privatePathIn(
  { closures }: Offer,
  ownOf: (path: string) => PathDecision | undefined,
): Extract<Agreement, { kind: 'unproven' }> | undefined {
  const outputs = new Set(closures.map(({ output }) => output))
  for (const { objects } of closures)
    for (const path of objects.keys())
      if (!outputs.has(path) && supplierOf(ownOf(path)?.origin) !== undefined)
        return { kind: 'unproven', path }
  return undefined
}

/** Nothing restores, pins or drops a single private path, so its decision needs none of the long lists. */
const withoutHistory = ({
  path,
  content,
  files,
  closure,
  origin,
  built,
}: PathDecision): PathDecision => ({
  path,
  content,
  closure,
  ...(files && { files }),
  ...(origin && { origin }),
  ...(built && { built }),
})
