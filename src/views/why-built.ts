/** Explains cache misses by comparing each derivation with its version in the previous request of the same name. */
import type { JobView, RequestView } from '../wire/api/api.ts'
import type { Graph } from '../wire/jobs/derivation.ts'
import { dependencyMapOf } from './dependencies.ts'
import type { DependencyMap } from './spans.ts'
import type { QueryOf } from '../wire/routes/route-types.ts'

type Derivation = Omit<Graph['derivations'][number], 'fetch'>

export interface GraphComparison {
  readonly jobs: readonly JobView[]
  readonly graph: GraphLike
  /** The graph of the previous request with the same name, if there is a readable one. */
  readonly earlier: GraphLike | undefined
}
interface GraphLike {
  readonly derivations: readonly Derivation[]
}

/** Returns the reason for each cache miss, keyed by job name. */
export function explainCacheMisses({ jobs, graph, earlier }: GraphComparison): Map<string, string> {
  const before = new Map(earlier?.derivations.map((derivation) => [derivation.name, derivation]))
  const now = new Map(graph.derivations.map((derivation) => [derivation.name, derivation]))
  const built = new Set(
    jobs.filter(({ cached, attempts }) => !cached && attempts.length > 0).map(({ name }) => name),
  )
  const needs = dependencyMapOf(graph)
  const reasons = new Map<string, string>()
  for (const name of built) {
    const derivation = now.get(name)
    if (derivation === undefined) continue
    reasons.set(
      name,
      ownReason(derivation) ??
        (earlier === undefined
          ? 'there is no earlier request of this name to compare with'
          : changeOf(before.get(name), derivation)) ??
        needReason(name, needs, built) ??
        'nothing of it has changed: its last result failed, was forgotten, or could not be used',
    )
  }
  return reasons
}

/** Returns why a derivation never uses the action cache, if that is the case. */
function ownReason({ run, network }: Derivation): string | undefined {
  if (run.cache === false && network)
    return 'it has network access, and uses the action cache only with run.cache = true or --cache'
  if (run.cache === false) return 'it does not use the action cache (cache = false)'
  return (run.credentials ?? []).length > 0 && run.cache !== true
    ? 'it uses secrets, and does not use the action cache'
    : undefined
}

function changeOf(before: Derivation | undefined, now: Derivation): string | undefined {
  if (before === undefined) return 'it is new'
  const same = (a: unknown, b: unknown): boolean => JSON.stringify(a) === JSON.stringify(b)
  if (!same(before.vm, now.vm)) return 'changed: its virtual machine'
  const inputs = changedKeys(before.inputs, now.inputs)
  if (inputs.length > 0) return `changed: ${listed('input', inputs)}`
  const variables = changedKeys(before.env, now.env)
  if (variables.length > 0) return `changed: ${listed('variable', variables)}`
  const fields = [
    ...(['builder', 'args', 'outputs', 'system', 'hosts', 'image', 'variants'] as const),
    ...(['network', 'sealed', 'tools'] as const),
  ].filter((field) => !same(before[field], now[field]))
  return fields.length > 0 ? `changed: ${fields.join(', ')}` : undefined
}

function needReason(
  name: string,
  needs: DependencyMap,
  built: ReadonlySet<string>,
): string | undefined {
  const changed = (needs.get(name) ?? []).filter((need) => built.has(need))
  return changed.length === 0 ? undefined : `dependencies that were rebuilt: ${listed('', changed)}`
}

const LISTED_MAX = 3

function listed(noun: string, names: readonly string[]): string {
  const some = names.slice(0, LISTED_MAX).join(', ')
  const more = names.length > LISTED_MAX ? ` and ${names.length - LISTED_MAX} more` : ''
  return `${noun === '' ? '' : `${noun}${names.length > 1 ? 's' : ''} `}${some}${more}`
}

function changedKeys(
  before: Readonly<Record<string, unknown>>,
  now: Readonly<Record<string, unknown>>,
): string[] {
  return [...new Set([...Object.keys(before), ...Object.keys(now)])].filter(
    (key) => JSON.stringify(before[key]) !== JSON.stringify(now[key]),
  )
}

/** The query that lists the candidates for the previous request. */
export const RECENT_REQUESTS: QueryOf<'GET /api/requests'> = { limit: 500, outputs: '0' }

type Listed = Pick<RequestView, 'id' | 'name' | 'user' | 'submittedAt'>

/**
 * Returns the graph of the previous request with the same name. If that belongs to another user and is unreadable,
 * falls back to the same user's previous request, which needs the same permission as this one. `read` returns undefined
 * for a denied or expired request.
 */
export async function readPreviousGraph<G>(
  request: Listed,
  all: readonly Listed[],
  read: (id: string) => Promise<G | undefined>,
): Promise<G | undefined> {
  const last = previousRequestOf(request, all)
  const graph = last && (await read(last.id))
  if (graph !== undefined || last?.user === request.user) return graph
  const own = previousRequestOf(
    request,
    all.filter(({ user }) => user === request.user),
  )
  return own && (await read(own.id))
}

/** Returns the latest request in `all` that precedes `request` and has the same name. */
export function previousRequestOf<R extends Omit<Listed, 'user'>>(
  request: R,
  all: readonly R[],
): R | undefined {
  return all
    .filter(({ name, submittedAt }) => name === request.name && submittedAt < request.submittedAt)
    .reduce<R | undefined>(
      (last, one) => (last === undefined || one.submittedAt > last.submittedAt ? one : last),
      undefined,
    )
}
