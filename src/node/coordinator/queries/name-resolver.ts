/** Resolves a user's reference to a request or job: an id, an id prefix, or the name that lists show. */
import { MeshError } from '../../../base/errors.ts'
import type { Request, Step } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import { isInvocationId } from '../../../wire/core/names.ts'

/** Candidates that an ambiguous name lists. */
const CANDIDATES_MAX = 10
/** Requests whose derivations are looked through for a name. */
const REQUESTS_SEARCHED_MAX = 10_000

export class NameResolver {
  readonly #state: State
  readonly #isCutOff: boolean

  /** `isCutOff`: this node answers in place of its root, which may know more requests. */
  constructor(state: State, { isCutOff }: { readonly isCutOff: boolean } = { isCutOff: false }) {
    this.#state = state
    this.#isCutOff = isCutOff
  }

  /** Newest first. Those of audits only where they are asked for: nobody submitted them. */
  requests(options: { readonly ofAudits: boolean } = { ofAudits: false }): Request[] {
    const all = [...this.#state.requests.values()].toReversed()
    return options.ofAudits ? all : all.filter(({ wire }) => wire.audits === undefined)
  }

  /** By id, unique prefix or the id of a part, or the newest of that name. Throws MESH0601, MESH0602. */
  request(id: string): Request {
    const { requests } = this.#state
    const exact = this.#state.requestOrPart(id)
    if (exact !== undefined) return exact
    const found = [...requests.values()].filter((request) => isPrefix(id, request.wire.id, 'r-'))
    if (found.length > 0) return onlyOne(id, found, (request) => request.wire.id)
    const named = this.#named(id)
    if (named !== undefined) return named
    const isJob = this.requests().some(({ steps }) => steps.has(id))
    throw this.#unknown(`no request is called "${id}"`, {
      hints: ['list them: mesh requests', ...(isJob ? [`show the job: mesh jobs show ${id}`] : [])],
    })
  }

  /**
   * By id, unique prefix of one, the id of an attempt, the name of a derivation of the newest request, or a request: then
   * what of it waits, runs or failed.
   */
  step(id: string): Step {
    const { steps } = this.#state
    const exact = steps.get(id) ?? this.#stepOfAttempt(id)
    if (exact !== undefined) return exact
    const requests = this.requests().slice(0, REQUESTS_SEARCHED_MAX)
    const asRequest = requests.filter((request) => isPrefix(id, request.wire.id, 'r-'))
    if (asRequest.length === 1 && asRequest[0] !== undefined) return mostInteresting(asRequest[0])
    const found = [
      ...steps
        .keys()
        .filter((key) => isPrefix(id, key, 'j-'))
        .take(CANDIDATES_MAX),
    ].flatMap((key) => steps.get(key) ?? [])
    if (found.length > 0 || asRequest.length > 0)
      return onlyOne(id, [...found, ...asRequest.map(mostInteresting)], (step) => step.id)
    for (const request of requests) {
      const named = request.steps.get(id)
      if (named !== undefined) return named
    }
    const request = this.#named(id)
    if (request !== undefined) return mostInteresting(request)
    throw this.#unknown(`no job or request is called "${id}"`, {
      hints: ['list them: mesh jobs'],
    })
  }

  #named(name: string): Request | undefined {
    // Bazel prints the id of its invocation, and the request is called `bazel ID`.
    const isId = isInvocationId(name)
    return this.requests().find(
      ({ wire: { graph } }) => graph.name === name || (isId && graph.name.endsWith(` ${name}`)),
    )
  }

  #unknown(text: string, more: { readonly hints: readonly string[] }): MeshError {
    return this.#isCutOff
      ? new MeshError('MESH0120', `${text} here; the root, which may know it, is unreachable`)
      : new MeshError('MESH0601', text, more)
  }

  /** Of those that an attempt was made for, the newest. */
  #stepOfAttempt(id: string): Step | undefined {
    const attempt = this.#state.attempts.get(id)
    return attempt === undefined ? undefined : [...attempt.job.shownBy].at(-1)
  }
}

function isPrefix(text: string, id: string, head: string): boolean {
  return text.length > 0 && (id.startsWith(text) || id.startsWith(`${head}${text}`))
}

/** The one that was found; throws if there are several. */
function onlyOne<T>(id: string, found: readonly T[], name: (item: T) => string): T {
  const [first] = found
  if (first !== undefined && found.length === 1) return first
  throw new MeshError(
    'MESH0602',
    `"${id}" may be any of ${found.slice(0, CANDIDATES_MAX).map(name).join(', ')}`,
  )
}

/** What people mean by a request when they ask about one job: what failed, then what waits, then what runs. */
function mostInteresting(request: Request): Step {
  const steps = [...request.steps.loaded()]
  const found =
    steps.find((step) => step.phase === 'failed') ??
    steps.find((step) => step.phase === 'open' && step.job?.phase === 'waiting') ??
    steps.find((step) => step.phase === 'open') ??
    steps.find((step) => step.phase === 'blocked') ??
    request.steps.get([...request.steps.keys()].at(-1) ?? '')
  if (found === undefined) throw new MeshError('MESH0601', `request ${request.wire.id} has no jobs`)
  return found
}
