/** Tells a user who may not supply store paths how to get that right. Pure. */
import { oidcRuleIn } from '../../wire/trust/user-names.ts'

export function supplyAdviceFor(user: string): string {
  const rule = oidcRuleIn(user)
  return rule === undefined
    ? `an operator grants that right with: mesh nodes allow-supply ${user.split('/')[0]}`
    : `an operator grants that right with supply = true in the root's [[trust.oidc]] rule ${rule}`
}
