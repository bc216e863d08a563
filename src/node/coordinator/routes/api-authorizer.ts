/** Authorization for the coordinator's API: who may make a call, and which parts of a response they may see. */
import assert from 'node:assert/strict'
import { MeshError } from '../../../base/errors.ts'
import type { JobView, JobWaitExplanation, RequestView } from '../../../wire/api/api.ts'
import { hasPermission } from '../../../wire/trust/roles.ts'
import type { Route } from '../../../wire/routes/route.ts'
import { permissionDeniedError, isSubmitter, type Submitter } from '../../trust/denied.ts'
import type { Principal } from '../../trust/caller-authenticator.ts'
import type { NameResolver } from '../queries/name-resolver.ts'
import { EMPTY_DIGEST } from '../../../wire/core/digest.ts'

export interface ApiAuthorizerDeps {
  readonly names: Pick<NameResolver, 'request' | 'step'>
  /** Returns whether clients may read each other's logs and outputs. */
  readonly openLogs: () => boolean
}

export class ApiAuthorizer {
  readonly #deps: ApiAuthorizerDeps

  constructor(deps: ApiAuthorizerDeps) {
    this.#deps = deps
  }

  /** Throws MESH0603 unless the principal may call the route. */
  check(
    {
      name,
      needs: rule,
      isForVisitors,
    }: { readonly name: string } & Pick<Route, 'needs' | 'isForVisitors'>,
    id: string,
    principal: Principal,
  ): void {
    assert(rule !== 'public' && rule !== 'machine', `the coordinator cannot serve ${name}`)
    if (rule === 'nothing' || (isForVisitors && principal.grant !== undefined)) return
    if (rule !== 'read' && rule !== 'steer') {
      if (!hasPermission(principal.roles, rule)) throw permissionDeniedError(principal, rule)
      return
    }
    const submitter = this.#submitterOf(name.includes(' /api/requests/') ? 'request' : 'job', id)
    // Let an unknown request or job pass, so that the route's handler reports it as not found.
    if (submitter === undefined) return
    if (rule === 'steer') checkMayControlRequest(principal, submitter)
    else if (!this.mayRead(principal, submitter))
      throw permissionDeniedError(
        principal,
        isSubmitter(submitter, principal) ? 'own' : 'readOthers',
        submitter.user,
      )
  }

  /** Throws MESH0603 unless the principal may read the request. An evicted request counts as another user's. */
  checkRead(request: string, principal: Principal): void {
    const submitter = this.#submitterOf('request', request)
    if (!this.mayRead(principal, submitter ?? { user: '' }))
      throw permissionDeniedError(principal, 'readOthers', submitter?.user)
  }

  /** Returns whether the principal may read the submitter's logs, outputs and derivations. */
  mayRead({ roles, ...principal }: Principal, submitter: Submitter): boolean {
    if (hasPermission(roles, 'readOthers') || principal.grant !== undefined) return true
    return (
      hasPermission(roles, 'own') && (isSubmitter(submitter, principal) || this.#deps.openLogs())
    )
  }

  /** Redacts a request's outputs and failure details unless the principal may read them. */
  seen(view: RequestView, principal: Principal): RequestView {
    if (this.mayRead(principal, this.#submitterOf('request', view.id) ?? view)) return view
    const failures = view.failures.map(({ job, name, code, node }) => ({
      job,
      name,
      code,
      node,
      message: '',
      logTail: '',
    }))
    const { build: _build, notes: _notes, ...shown } = view
    return { ...withoutDetail(shown), outputs: {}, failures }
  }

  /** Redacts a job's error messages and action digests (which unlock outputs through /ac) for unauthorized readers. */
  seenJob(view: JobView, principal: Principal): JobView {
    if (this.mayRead(principal, this.#deps.names.request(view.request).wire)) return view
    const attempts = view.attempts.map((attempt) => ({
      ...attempt,
      action: EMPTY_DIGEST,
      ...(attempt.load && { load: withoutDetail(attempt.load) }),
      ...(attempt.measured && { measured: withoutDetail(attempt.measured) }),
      error: attempt.error && (/^MESH\d{4}/.exec(attempt.error)?.[0] ?? ''),
    }))
    const { failure, action: _action, ...shown } = view
    return {
      ...shown,
      attempts,
      ...(failure === undefined ? {} : { failure: { code: failure.code, message: '' } }),
    }
  }

  /** Redacts the failure's message and the build's file names unless the principal may read them. */
  seenWhy(view: JobWaitExplanation, principal: Principal): JobWaitExplanation {
    if (this.mayRead(principal, this.#submitterOf('request', view.request) ?? { user: '' }))
      return view
    const summary = view.state === 'failed' ? `${view.name} does not wait: it failed` : view.summary
    return { ...withoutDetail(view), summary, ...(view.load && { load: withoutDetail(view.load) }) }
  }

  #submitterOf(kind: 'request' | 'job', id: string): Submitter | undefined {
    const { names } = this.#deps
    try {
      const request = kind === 'request' ? names.request(id) : names.step(id).request
      return request.wire
    } catch (error) {
      if (error instanceof MeshError) return undefined
      throw error
    }
  }
}

/** The detail of a report about lending may name a file of the build. */
function withoutDetail<
  View extends { readonly lending?: { detail?: string | undefined } | undefined },
>(view: View): View {
  return view.lending === undefined
    ? view
    : { ...view, lending: { ...view.lending, detail: undefined } }
}

/** Throws MESH0603 unless the principal may control the submitter's requests. */
export function checkMayControlRequest(principal: Principal, submitter: Submitter): void {
  const isOwn = isSubmitter(submitter, principal)
  if (
    hasPermission(principal.roles, 'steerOthers') ||
    (isOwn && hasPermission(principal.roles, 'own'))
  )
    return
  throw permissionDeniedError(principal, isOwn ? 'own' : 'steerOthers', submitter.user)
}
