/** Accepts submitted requests at the coordinator, on behalf of the submitting user. */
import { plural } from '../../../base/units.ts'
import type { JobProofs } from '../../../nix/graphs/job-proofs.ts'
import type { Member } from '../../../wire/jobs/path-decisions.ts'
import { NIX_STORE_BUILDER } from '../../../wire/jobs/derivation.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import type { RequestView } from '../../../wire/api/api.ts'
import type { RequestWire } from '../../../wire/work/journal-records.ts'
import {
  checkSignedBytes,
  signingDigestOfRequest,
} from '../../../wire/work/submission-signature.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import type { Policy } from '../../../wire/trust/trust-fact.ts'
import type { SubmitResponse } from '../../../wire/work/work-messages.ts'
import { permissionDeniedError } from '../../trust/denied.ts'
import { certificateIn, memberWithRight } from '../../trust/member-with-right.ts'
import type { MembershipServices } from '../../trust/open-members.ts'
import { applyResultPolicy } from '../../trust/policy.ts'
import type { Caller, Principal } from '../../trust/caller-authenticator.ts'
import {
  certifiedTags,
  confineToVms,
  memberNamesInUser,
  requiresVm,
} from '../../trust/vm-policy.ts'
import type { MemberRateLimits } from '../calls/member-rate-limits.ts'
import { auditDenials } from '../calls/command-auditor.ts'
import type { ForwardedCallContext } from '../calls/coordinator.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { submitResponseOf } from '../calls/submit-response.ts'
import { sessionUpdateForPart } from './direct-api.ts'
import { requestView } from '../../../scheduler/explain/request-view.ts'
import { withExtensionFeatures } from '../../trust/extension-features.ts'

interface SubmissionsDeps {
  readonly driver: SchedulerDriver
  readonly members: MembershipServices
  readonly rateLimits: MemberRateLimits
  readonly self: () => PeerRecord
  readonly policy: () => Policy | undefined
  readonly proofs: JobProofs
  readonly hasAudits: boolean
  /** Called after acceptance. `submitted` is the whole request, or the part or piece that was added. */
  readonly onAccepted: (request: Request, submitted: RequestWire) => void
}

const deedOf = (by: string, { id, graph, piece }: RequestWire) => ({
  by,
  did: 'submit',
  to: id,
  note: plural(piece?.total ?? graph.derivations.length, 'derivation'),
})

export class SubmissionsApi {
  readonly #deps: SubmissionsDeps

  constructor(deps: SubmissionsDeps) {
    this.#deps = deps
  }

  /** Accepts a request that the caller has already authorized. For a part or piece, returns the request's view as JSON. */
  async submit(wire: RequestWire): Promise<string | undefined> {
    const request = await this.#accept(wire)
    return request === undefined || (request.inParts ?? wire.piece) === undefined
      ? undefined
      : JSON.stringify(await this.#viewOf(request, wire))
  }

  /** Accepts a forwarded request. Throws MESH0603 if its user may not submit. */
  async handOver(
    wire: RequestWire,
    { via }: Pick<ForwardedCallContext, 'via'>,
  ): Promise<SubmitResponse> {
    const request = await this.#accept(via === undefined ? wire : await this.#judged(wire, via))
    const { name, peerId } = this.#deps.self()
    if (request === undefined) return { name, peerId }
    return submitResponseOf({ name, peerId }, await this.#viewOf(request, wire))
  }

  /** Returns the request with the requirements that it would get if the principal submitted it. Throws MESH0603. */
  asAccepted(wire: RequestWire, { user, tags }: Principal): RequestWire {
    const { trustState, registrar } = this.#deps.members.trust
    const isConfined = requiresVm(trustState?.vmPolicy, user, () => [
      ...(registrar?.tagsOf(memberNamesInUser(user)) ?? []),
      ...tags,
    ])
    const guarded = withExtensionFeatures(wire)
    return this.#withRequiredTags({ ...(isConfined ? confineToVms(guarded) : guarded), user })
  }

  /** Returns the principal with the right that it has now. */
  memberOf(principal: Principal): Member {
    return memberWithRight(this.#deps.members, principal)
  }

  /** Records what is proven about each job of Nix or Guix. Throws MESH0603. */
  #withStandings(wire: RequestWire, proof: Uint8Array | undefined): RequestWire {
    const { graph, id, piece } = wire
    // A repeated submission changes nothing, and may come after a restart that has lost the proofs.
    const isRepeated = piece === undefined && this.#isKnown(id)
    if (isRepeated || graph.derivations.every(({ builder }) => builder !== NIX_STORE_BUILDER))
      return wire
    const member = memberWithRight(
      this.#deps.members,
      { user: wire.user, holder: wire.holder },
      proof,
    )
    return { ...wire, graph: this.#deps.proofs.admit(graph, member) }
  }

  #withRequiredTags(wire: RequestWire): RequestWire {
    const { members, policy } = this.#deps
    return applyResultPolicy(members.secrets?.admit(wire) ?? wire, policy())
  }

  async #accept({ proof, submitted, ...parsed }: RequestWire): Promise<Request | undefined> {
    const { driver, members, policy, onAccepted } = this.#deps
    const { audit, trust } = members
    // Unless the copy lacks a field, it encodes to the submitted bytes, and the journal need not have them twice.
    const wanted = withExtensionFeatures(
      submitted?.hasUnknownFields === true ? { ...parsed, submitted } : parsed,
    )
    const isConfined = requiresVm(trust.trustState?.vmPolicy, wanted.user, () =>
      this.#tagsOf(wanted.user, proof),
    )
    const asked = isConfined ? confineToVms(wanted) : wanted
    const deed = deedOf(asked.user, asked)
    const isNew = !this.#isKnown(asked.piece?.of ?? asked.id)
    const request = await auditDenials(audit, deed, async () =>
      driver.submit(this.#withRequiredTags(this.#withStandings(asked, proof))),
    )
    if (request === undefined) return undefined
    const { wire, inParts } = request
    // Recall any slots that the session got before the trust policy ruled out direct jobs.
    if (asked.session !== undefined && (isConfined || (policy()?.agree ?? 1) > 1))
      driver.apply({ type: 'recall', request: wire.id })
    // The audit log has one line for a request, however many parts it has.
    if (isNew && (inParts === undefined || inParts.partIds[0] === asked.id))
      await audit.add({ ...deed, to: wire.id })
    if (asked.piece !== undefined) onAccepted(request, asked)
    else if (inParts === undefined) onAccepted(request, wire)
    else if (isNew) onAccepted(request, asked)
    return request
  }

  /** Returns the user's tags: from the member list at the root, and elsewhere only from the signer's certificate. */
  #tagsOf(user: string, proof: Uint8Array | undefined): readonly string[] | undefined {
    const { registrar } = this.#deps.members.trust
    const certificate = certificateIn(proof)
    if (registrar === undefined) return certifiedTags(user, certificate)
    return [...registrar.tagsOf(memberNamesInUser(user)), ...(certificate?.tags ?? [])]
  }

  /** Returns the request's view. For a part it omits failures, which have long logs and arrive with the results. */
  async #viewOf(request: Request, part: RequestWire): Promise<RequestView> {
    const { driver, self, hasAudits } = this.#deps
    const direct = await sessionUpdateForPart(driver, request, part)
    const view = requestView(driver.scheduler, request, self().name, driver.moment())
    return request.inParts === undefined
      ? view
      : { ...view, failures: [], ...(direct && { direct }), mayBeAudited: hasAudits }
  }

  /** Authenticates and authorizes a forwarded request, and returns it with the signer as its user. */
  async #judged({ holder: _claimed, ...request }: RequestWire, via: string): Promise<RequestWire> {
    const { members, rateLimits } = this.#deps
    const { proof } = request
    const by: Caller = { via, ...(proof === undefined ? {} : { proof }) }
    const principal = members.authenticator.judge(by, signingDigestOfRequest(request), 'submission')
    const { user, holder, roles } = principal
    const isAllowed = hasPermission(roles, 'submit')
    if (!isAllowed || !this.#isKnown(request.id)) rateLimits.submits(principal, request)
    await auditDenials(members.audit, deedOf(user, request), async () => {
      if (!isAllowed) throw permissionDeniedError(principal, 'submit')
    })
    if (proof !== undefined) checkSignedBytes(request, proof)
    return { ...request, user, ...(holder !== undefined && { holder }) }
  }

  #isKnown(id: string): boolean {
    return this.#deps.driver.scheduler.state.requestOrPart(id) !== undefined
  }
}
