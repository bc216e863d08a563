/** The calls by which a build reaches its node: over HTTP for `mesh cc`, and in process for the Remote Execution API. */
import * as z from 'zod'
import { hasCode } from '../base/errors.ts'
import {
  JobView,
  type Event,
  type JobResult,
  type RequestView,
  type Submission,
} from '../wire/api/api.ts'
import { parseWith } from '../wire/codec/cbor.ts'
import type { Derivation } from '../wire/jobs/derivation.ts'
import type { DirectJob, DirectOutcome } from '../wire/api/direct-jobs.ts'

export type Part = Omit<Submission, 'noWait'>

export interface DirectPort {
  /** The signal cancels the job. */
  run(job: DirectJob, signal: AbortSignal): Promise<DirectOutcome>
  release(session: string): Promise<void>
}

export interface JobPort {
  /** Resolves with the request that took the jobs. */
  submit(
    id: string,
    part: Part,
  ): Promise<Taker & Partial<Pick<RequestView, 'state' | 'counts' | 'direct'>>>
  cancel(request: string): Promise<unknown>
  get(path: string): Promise<unknown>
  post(path: string, body?: unknown): Promise<unknown>
  events(request: string, signal: AbortSignal, isBrief: boolean): AsyncIterable<Event>
  /** Undefined for a client that would not keep a slot busy. */
  readonly direct?: DirectPort | undefined
}

/** `accepted` is `local` for a part that the node keeps, which may yet join a request with another id. */
export type Taker = Pick<RequestView, 'id' | 'isOpen' | 'accepted'>

export interface Job {
  readonly derivation: Derivation
  /** The name of its request, if it gets one of its own. */
  readonly title: string
  /** Cancels the job. */
  readonly signal: AbortSignal
  /** The mesh has the job, in the request or part with this id. */
  onAccepted?(id: string): void
  onRunning?(isRunning: boolean): void
}

/** A cancelled job has neither outputs nor a failure. `blobs` are outputs that came with the result. */
export type Ending = Pick<JobResult, 'cached' | 'node' | 'outputs' | 'failure' | 'attempt'> &
  Partial<Pick<JobResult, 'job' | 'buildMs'>> &
  Pick<Extract<DirectOutcome, { kind: 'built' }>, 'blobs'>

/** Does nothing to a job that has ended. Throws MESH0601 and MESH0603. */
export async function cancelJob(port: JobPort, request: string, name: string): Promise<void> {
  const query = new URLSearchParams({ request, name }).toString()
  for (const { id } of parseWith(z.array(JobView), await port.get(`/api/jobs?${query}`), 'jobs'))
    await port.post(`/api/jobs/${id}/cancel`).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0604')) throw error
    })
}
