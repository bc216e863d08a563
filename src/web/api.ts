/** Questions and orders of the dashboard to the node that it comes from. */
import type { Problem } from '../wire/api/api.ts'

/** What the node, or the owner behind it, refuses. */
export class Refused extends Error {
  readonly problem: Problem
  constructor(problem: Problem) {
    super(problem.detail)
    this.problem = problem
  }
}

/** The node has checked what it passes on. Throws Refused. */
export async function ask<T>(path: string): Promise<T> {
  return await answered<T>(await fetch(path))
}

/** Throws Refused. */
export async function order<T>(path: string, body: object = {}): Promise<T> {
  const headers = { 'content-type': 'application/json' }
  return await answered<T>(
    await fetch(path, { method: 'POST', headers, body: JSON.stringify(body) }),
  )
}

/** For who is not logged in any more: back here after the login. */
export function toLogin(): void {
  const to = encodeURIComponent(location.pathname + location.search)
  location.assign(`/login?to=${to}${location.hash}`)
}

async function answered<T>(response: Response): Promise<T> {
  const text = await response.text()
  if (response.ok) return JSON.parse(text)
  throw new Refused(problemIn(text, response.status))
}

const NOTHING: Problem = { status: 0, code: '', title: '', detail: '', hints: [] }

export function problemIn(text: string, status: number): Problem {
  try {
    const said: Partial<Problem> = JSON.parse(text)
    return { ...NOTHING, status, ...said }
  } catch {
    // A reverse proxy that does not reach the node answers with a page of its own.
    const isPage = text.trimStart().startsWith('<')
    const detail = isPage || text.trim() === '' ? `the node answered ${status}` : text.trim()
    return { ...NOTHING, status, detail }
  }
}

/** Whether the node was not heard: the connection broke, or a reverse proxy waited for it in vain. */
export const isLost = (error: unknown): boolean =>
  error instanceof TypeError ||
  (error instanceof Refused && [502, 504].includes(error.problem.status))

export const problemOf = (error: unknown): Problem =>
  error instanceof Refused
    ? error.problem
    : { ...NOTHING, detail: 'the node does not answer: it may be restarting' }
