/** Accepts submitted requests at the coordinator, on behalf of the submitting user. */
import { plural } from '../../../base/units.ts'
import { requestView } from '../../../scheduler/explain/views.ts'
import type { Request } from '../../../scheduler/state/model.ts'
import { subjectOfRequest, type RequestWire } from '../../../wire/facts.ts'
import type { PeerRecord } from '../../../wire/peer-record.ts'
import { may } from '../../../wire/trust/roles.ts'
import type { Policy } from '../../../wire/trust/trust-fact.ts'
import type { Owner as OwnerAnswer } from '../../../wire/work-messages.ts'
import { denied } from '../../trust/denied.ts'
import type { Members } from '../../trust/open-members.ts'
import { underPolicy } from '../../trust/policy.ts'
import type { Caller } from '../../trust/principals.ts'
import type { Callers } from '../calls/callers.ts'
import { withRefusals } from '../calls/audited.ts'
import type { Passed } from '../calls/coordinator.ts'
import type { Driver } from '../driver/driver.ts'
import { coordinatorAnswer } from '../calls/coordinator-answer.ts'

interface SubmissionsDeps {
  readonly driver: Driver
  readonly members: Members
  readonly askers: Callers
  readonly self: () => PeerRecord
  readonly policy: () => Policy | undefined
  readonly onAccepted: (request: Request) => void
}

const deedOf = (by: string, { id, graph }: RequestWire) => ({
  by,
  did: 'submit',
  to: id,
  note: plural(graph.derivations.length, 'derivation'),
})

export class Submissions {
  readonly #deps: SubmissionsDeps

  constructor(deps: SubmissionsDeps) {
    this.#deps = deps
  }

  /** The caller knows that its user may. */
  async submit({ proof: _proof, ...asked }: RequestWire): Promise<undefined> {
    const { driver, members, policy, onAccepted } = this.#deps
    const { secrets, audit } = members
    const deed = deedOf(asked.user, asked)
    const isNew = !this.#isKnown(asked.id)
    await withRefusals(audit, deed, () =>
      driver.submit(underPolicy(secrets?.admit(asked) ?? asked, policy())),
    )
    if (isNew) await audit.add(deed)
    const accepted = driver.scheduler.state.requests.get(asked.id)
    if (accepted !== undefined) onAccepted(accepted)
    return undefined
  }

  /** Throws MESH0603 for who may not submit. */
  async handOver(request: RequestWire, { via }: Pick<Passed, 'via'>): Promise<OwnerAnswer> {
    await this.submit(via === undefined ? request : await this.#judged(request, via))
    const { driver, self } = this.#deps
    const { name, peerId } = self()
    const accepted = driver.scheduler.state.requests.get(request.id)
    if (accepted === undefined) return { name, peerId }
    return coordinatorAnswer(
      { name, peerId },
      requestView(driver.scheduler, accepted, name, driver.moment()),
    )
  }

  /** With the user who has signed it. */
  async #judged(request: RequestWire, via: string): Promise<RequestWire> {
    const { members, askers } = this.#deps
    const { proof } = request
    const by: Caller = { via, ...(proof === undefined ? {} : { proof }) }
    const principal = members.principals.judge(by, subjectOfRequest(request), 'submission')
    const { user, roles } = principal
    const isAllowed = may(roles, 'submit')
    if (!isAllowed || !this.#isKnown(request.id)) askers.submits(principal, request.graph)
    await withRefusals(members.audit, deedOf(user, request), async () => {
      if (!isAllowed) throw denied(principal, 'submit')
    })
    return { ...request, user }
  }

  #isKnown(id: string): boolean {
    return this.#deps.driver.scheduler.state.requests.has(id)
  }
}
