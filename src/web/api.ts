/** The dashboard's API client for the node that serves it. */
import type { Problem } from '../wire/api/api.ts'
import type { ApiPath } from '../wire/routes/route-path.ts'

/** An error response from the node or the coordinator. */
export class ApiError extends Error {
  readonly problem: Problem
  constructor(problem: Problem) {
    super(problem.detail)
    this.problem = problem
  }
}

/** Fetches JSON, which the node has already validated. Throws `ApiError`. */
export async function getJson<T>(path: ApiPath<T>): Promise<T> {
  return await answered<T>(await fetch(path))
}

/** Fetches text. Throws `ApiError`. */
export const getText = async (path: string): Promise<string> => textOf(await fetch(path))

/** Posts JSON and returns the response. Throws `ApiError`. */
export async function postJson<T, Body>(path: ApiPath<T, Body>, body?: NoInfer<Body>): Promise<T> {
  const headers = { 'content-type': 'application/json' }
  return await answered<T>(
    await fetch(path, { method: 'POST', headers, body: JSON.stringify(body ?? {}) }),
  )
}

/** Redirects to the login page, which returns to the current URL afterwards. */
export function redirectToLogin(): void {
  const to = encodeURIComponent(location.pathname + location.search)
  location.assign(`/login?to=${to}${location.hash}`)
}

async function answered<T>(response: Response): Promise<T> {
  return JSON.parse(await textOf(response))
}

async function textOf(response: Response): Promise<string> {
  const text = await response.text()
  if (response.ok) return text
  throw new ApiError(parseErrorResponse(text, response.status))
}

const NOTHING: Problem = { status: 0, code: '', title: '', detail: '', hints: [] }

export function parseErrorResponse(text: string, status: number): Problem {
  try {
    const said: Partial<Problem> = JSON.parse(text)
    return { ...NOTHING, status, ...said }
  } catch {
    // A reverse proxy that cannot reach the node responds with its own HTML page.
    const isPage = text.trimStart().startsWith('<')
    const detail = isPage || text.trim() === '' ? `the node answered ${status}` : text.trim()
    return { ...NOTHING, status, detail }
  }
}

/** Returns whether a later try may succeed: the network or a reverse proxy failed, or the node is starting or has no root. */
export const isConnectionError = (error: unknown): boolean =>
  error instanceof TypeError ||
  (error instanceof ApiError && [502, 503, 504].includes(error.problem.status))

export const problemOf = (error: unknown): Problem =>
  error instanceof ApiError
    ? error.problem
    : { ...NOTHING, detail: 'the node does not answer: it may be restarting' }
