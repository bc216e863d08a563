/** Resolves a user's reference to a request or job: an id, an id prefix, or the name that lists show. */
import { MeshError } from '../../../base/errors.ts'
import type { Request, Step } from '../../../scheduler/state/model.ts'
import type { State } from '../../../scheduler/state/state.ts'
import { isInvocationId } from '../../../wire/core/names.ts'

const CANDIDATES_MAX = 10
const REQUESTS_SEARCHED_MAX = 10_000

export class NameResolver {
  readonly #state: State
  readonly #isCutOff: boolean

  /** `isCutOff` means that this node stands in for its root, which may know more requests. */
  constructor(state: State, { isCutOff }: { readonly isCutOff: boolean } = { isCutOff: false }) {
    this.#state = state
    this.#isCutOff = isCutOff
  }

  /** Returns the requests, newest first. Internal audit requests are included only with `ofAudits`. */
  requests(options: { readonly ofAudits: boolean } = { ofAudits: false }): Request[] {
    const all = [...this.#state.requests.values()].toReversed()
    return options.ofAudits ? all : all.filter(({ wire }) => wire.audits === undefined)
  }

  /** Finds a request by id, unique prefix, part id or name (the newest match). Throws MESH0601 and MESH0602. */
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
   * Finds a step by id, unique prefix, attempt id or derivation name (the newest match). Given a request, returns its
   * most relevant step.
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

  /** Like `step`, but returns the error MESH0601. */
  findStep(id: string): Step | MeshError {
    try {
      return this.step(id)
    } catch (error) {
      if (error instanceof MeshError && error.code === 'MESH0601') return error
      throw error
    }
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

  /** Returns the newest step that the attempt ran for. */
  #stepOfAttempt(id: string): Step | undefined {
    const attempt = this.#state.attempts.get(id)
    return attempt === undefined ? undefined : [...attempt.job.shownBy].at(-1)
  }
}

function isPrefix(text: string, id: string, head: string): boolean {
  return text.length > 0 && (id.startsWith(text) || id.startsWith(`${head}${text}`))
}

/** Returns the only match, or throws MESH0602 if there are several. */
function onlyOne<T>(id: string, found: readonly T[], name: (item: T) => string): T {
  const [first] = found
  if (first !== undefined && found.length === 1) return first
  throw new MeshError(
    'MESH0602',
    `"${id}" may be any of ${found.slice(0, CANDIDATES_MAX).map(name).join(', ')}`,
  )
}

/** Returns the request's most relevant step: failed first, then waiting, then running. */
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
