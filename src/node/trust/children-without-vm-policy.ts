/** Tracks children too old to support the VM policy, which they would ignore when coordinating without the root. */
import { formatTruncatedList } from '../../base/units.ts'
import type { VmPolicy } from '../../wire/trust/trust-fact.ts'
import { FEATURE_VM } from '../../wire/work/work-messages.ts'
import type { PeerLink } from '../links/peer-link.ts'

export class ChildrenWithoutVmPolicy {
  readonly #links = new Set<PeerLink>()

  add(link: PeerLink): void {
    if (link.remote.features.includes(FEATURE_VM)) return
    this.#links.add(link)
    void link.closed.then(() => this.#links.delete(link))
  }

  problems(policy: Pick<VmPolicy, 'members' | 'tags'> | undefined): string[] {
    if (
      policy === undefined ||
      policy.members.length + policy.tags.length === 0 ||
      this.#links.size === 0
    )
      return []
    const names = formatTruncatedList([...this.#links].map(({ remote }) => remote.record.name))
    return [
      `the VM policy is not enforced at or below ${names} while the root is offline, because that version of mesh has none: upgrade or revoke each of them`,
    ]
  }
}
