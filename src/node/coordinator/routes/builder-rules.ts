/** Applies the mesh's trust policy to the workers that build for a coordinator. */
import type { Clock } from '../../../base/clock.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { Policy } from '../../../wire/trust/trust-fact.ts'
import type { Members } from '../../trust/open-members.ts'
import { countsUnder, rootTagsUnder, tagsUnder } from '../../trust/policy.ts'

interface BuilderRulesDeps {
  readonly clock: Clock
  readonly members: Members
  readonly selfId: string
  readonly recordOf: (peerId: string) => PeerRecord | undefined
}

export class BuilderRules {
  readonly #deps: BuilderRulesDeps

  constructor(deps: BuilderRulesDeps) {
    this.#deps = deps
  }

  get policy(): Policy | undefined {
    return this.#deps.members.trust.book?.policy
  }

  /** By its own certificate: a relay's word on who is below it is not enough where only some may build. */
  mayBuild(peerId: string): boolean {
    const { clock, members, selfId, recordOf } = this.#deps
    const { book } = members.trust
    if (book === undefined || (this.policy?.builders.length ?? 0) === 0) return true
    if (peerId === selfId) return true
    const { certificate } = recordOf(peerId) ?? {}
    if (certificate === undefined) return false
    try {
      const { tags } = book.admit(certificate, peerId, clock.wallMs())
      return countsUnder(this.policy, tags)
    } catch {
      return false // revoked, or out of date: nothing of it is taken
    }
  }

  /** Of this node. The root vouches for itself, and has all secrets, and with them the tags that they ask for. */
  get ownTags(): readonly string[] {
    const { trust, secrets } = this.#deps.members
    const tags = tagsUnder(this.policy, trust.certificate?.tags ?? [])
    return secrets === undefined ? tags : [...tags, ...rootTagsUnder(this.policy), ...secrets.tags]
  }
}
