/** Recognises OIDC rules that anybody can satisfy with a repository of their own at a public CI service. */

/** Public issuers, which give anyone a token for any audience, mapped to the claim with the permanent repository ID. */
const ID_CLAIMS: ReadonlyMap<string, string> = new Map([
  ['https://token.actions.githubusercontent.com', 'repository_id'],
  ['https://gitlab.com', 'project_id'],
])

/** Pattern of the claims that any repository can set freely. All other claims count as restrictions. */
const CHOSEN =
  /^(?:iss|aud|(?:base_|head_)?ref|ref_\w+|\w*sha|environment\w*|deployment_tier|event_name|pipeline_source|workflow|run_number|run_attempt|runner_environment|\w+_visibility|user_access_level|repo_property_.*)$/
/** Pattern of the claims whose values begin with the name of the repository's owner. */
const OWNED = /^(?:sub|repository|(?:job_)?workflow_ref|project_path|namespace_path)$/
const ANY_OWNER = /^(?:repo:|project_path:)?\*(?:[/:*]|$)/

/** Returns the claim that a rule must add if it would match other people's repositories, or else undefined. */
export function missingOidcClaimOf(
  issuer: string,
  claims: Readonly<Record<string, readonly string[]>>,
): string | undefined {
  const isOpen = Object.entries(claims).every(
    ([name, patterns]) =>
      CHOSEN.test(name) ||
      patterns.some((one) => !/[^*?]/.test(one) || (OWNED.test(name) && ANY_OWNER.test(one))),
  )
  return isOpen ? ID_CLAIMS.get(issuer.replace(/\/+$/, '')) : undefined
}
