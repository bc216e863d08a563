/** The names of users who are not members. They are stored in tokens and requests. Pure. */

/** Prefixes of user names. They cannot clash with members, whose names contain no colon. */
const VM_ONLY_PREFIX = 'vm:'
const VISITOR_PREFIX = 'login:'

/** Returns the rule in a name such as `root/oidc:RULE/SUBJECT`, which the root signs for an OIDC token. */
export const oidcRuleIn = (user: string): string | undefined =>
  /^[^/]+\/oidc:([^/]+)/.exec(user)?.[1]

/** Returns the VM-only user name that the root signs for an OIDC token, so that nodes need not know the OIDC rule. */
export const vmOnlyUserName = (user: string): string => `${VM_ONLY_PREFIX}${user}`

export const isVmOnlyUserName = (name: string): boolean => name.startsWith(VM_ONLY_PREFIX)

/**
 * Returns a visitor's name below the root's name. `source` is the name of a provider, or `token`. A visitor is a person
 * without a certificate whom the root has logged in to the dashboard. The session is an ordinary bearer token of the
 * root, whose nonce identifies the rule or token that admitted the visitor (ADR 40).
 */
export const visitorNameOf = (source: string, person: string): string =>
  `${VISITOR_PREFIX}${source}/${person}`

/** Returns whether a proof for `user`, signed by the member with this name and these roles, is a visitor's session. */
export const isVisitorOf = (
  { name, roles }: { readonly name: string; readonly roles: readonly string[] },
  user: string,
): boolean =>
  roles.includes('root') &&
  [VISITOR_PREFIX, vmOnlyUserName(VISITOR_PREFIX)].some((prefix) =>
    user.startsWith(`${name}/${prefix}`),
  )
