/** Enforces the mesh's result policy by adding tag and verification requirements to requests. */
import { BUILTIN_FETCH, TRUSTED_BUILDER_TAG } from '../../wire/jobs/derivation.ts'
import type { RequestWire } from '../../wire/work/journal-records.ts'
import type { Policy } from '../../wire/trust/trust-fact.ts'

type Rules = Pick<Policy, 'builders' | 'agree'> | undefined

export const isTrustedBuilder = (policy: Rules, tags: readonly string[]): boolean =>
  policy?.builders.some((tag) => tags.includes(tag)) === true

export const effectiveTagsOf = (policy: Rules, tags: readonly string[]): readonly string[] =>
  isTrustedBuilder(policy, tags) ? [...tags, TRUSTED_BUILDER_TAG] : tags

/** Returns the root's own tags. The root always counts as a trusted builder. */
export const rootBuilderTags = (policy: Rules): readonly string[] =>
  (policy?.builders.length ?? 0) === 0 ? [] : [TRUSTED_BUILDER_TAG]

/** Adds the policy's builder requirements to a request. Fetches are exempt, since their digest verifies them. */
export function applyResultPolicy(request: RequestWire, policy: Rules): RequestWire {
  if (policy === undefined || (policy.builders.length === 0 && policy.agree === 1)) return request
  const derivations = request.graph.derivations.map((derivation) => {
    if (derivation.builder === BUILTIN_FETCH) return derivation
    const { needs, run } = derivation
    const features = [
      ...new Set([...needs.features, ...rootBuilderTags(policy).map((tag) => `tag:${tag}`)]),
    ]
    const verify = Math.max(run.verify ?? 1, policy.agree)
    return {
      ...derivation,
      needs: { ...needs, features },
      run: verify === 1 ? run : { ...run, verify },
    }
  })
  return { ...request, graph: { ...request.graph, derivations } }
}
