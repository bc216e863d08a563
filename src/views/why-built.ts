/**
 * Why a job was built and not taken from the cache: what of its derivation is another than in the last request of the
 * same name. Pure.
 */
import type { JobView, RequestView } from '../wire/api/api.ts'
import type { Graph } from '../wire/jobs/derivation.ts'
import { needsOf } from './needs.ts'
import type { Needs } from './spans.ts'

type Derivation = Omit<Graph['derivations'][number], 'fetch'>

export interface Compared {
  readonly jobs: readonly JobView[]
  readonly graph: GraphLike
  /** That of the last request of the same name; undefined where there is none that may be read. */
  readonly earlier: GraphLike | undefined
}
interface GraphLike {
  readonly derivations: readonly Derivation[]
}

/** By the name of the job, for those that were built. */
export function whyBuilt({ jobs, graph, earlier }: Compared): Map<string, string> {
  const before = new Map(earlier?.derivations.map((derivation) => [derivation.name, derivation]))
  const now = new Map(graph.derivations.map((derivation) => [derivation.name, derivation]))
  const built = new Set(
    jobs.filter(({ cached, attempts }) => !cached && attempts.length > 0).map(({ name }) => name),
  )
  const needs = needsOf(graph)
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

/** What is built each time. */
function ownReason({ run }: Derivation): string | undefined {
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

function needReason(name: string, needs: Needs, built: ReadonlySet<string>): string | undefined {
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

/** Requests among which the one before is looked for. */
export const EARLIER_PATH = '/api/requests?limit=500&outputs=0'

type Listed = Pick<RequestView, 'id' | 'name' | 'user' | 'submittedAt'>

/**
 * What the last request of the same name asked for. Where that is of somebody else and may not be read, the last one
 * of the same user counts: who reads a request may read the others of its user. `read` gives undefined for what is
 * denied or forgotten.
 */
export async function earlierGraph<G>(
  request: Listed,
  all: readonly Listed[],
  read: (id: string) => Promise<G | undefined>,
): Promise<G | undefined> {
  const last = earlierOf(request, all)
  const graph = last && (await read(last.id))
  if (graph !== undefined || last?.user === request.user) return graph
  const own = earlierOf(
    request,
    all.filter(({ user }) => user === request.user),
  )
  return own && (await read(own.id))
}

/** The last request of the same name before it, among those that are listed. */
export function earlierOf<R extends Omit<Listed, 'user'>>(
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
