/** The interface from a build to its node: over HTTP for `mesh cc`, and in-process for the Remote Execution API. */
import * as z from 'zod'
import { hasCode } from '../base/errors.ts'
import {
  JobView,
  type Event,
  type JobResult,
  type RequestView,
  type Submission,
} from '../wire/api/api.ts'
import type { Derivation } from '../wire/jobs/derivation.ts'
import type { DirectJob, WorkerOutcome } from '../wire/api/direct-jobs.ts'
import type { EarlyOutputSink } from '../wire/jobs/compile-action.ts'
import type { Digest } from '../wire/core/digest.ts'
import { pathOf, type ApiPath } from '../wire/routes/route-path.ts'
import { callRoute } from '../wire/routes/route-call.ts'

export type Part = Omit<Submission, 'noWait'>

interface InlineOutputs {
  /** The verified blobs that came with a worker's response. */
  readonly blobs?: ReadonlyMap<Digest, Uint8Array> | undefined
}

/** Facts about a built job that only the holder of its stream learns. */
interface WorkerFacts {
  readonly cpuMs?: number
  readonly allowsWithdrawal?: boolean
  readonly machine?: string | undefined
}

export type SlotOutcome = WorkerOutcome & InlineOutputs & WorkerFacts

export interface SlotHooks {
  readonly onEarly?: EarlyOutputSink | undefined
  /** Resolves to have the job bounced if it is still in its worker's queue. */
  readonly withdrawn?: Promise<void> | undefined
}

export interface DirectJobApi {
  run(job: DirectJob, signal: AbortSignal, hooks?: SlotHooks): Promise<SlotOutcome>
  release(session: string): Promise<void>
}

export interface JobApi {
  /** Submits a part, and resolves with the request that accepted it. */
  submit(
    id: string,
    part: Part,
  ): Promise<AssignedRequestRef & Partial<Pick<RequestView, 'state' | 'counts' | 'direct'>>>
  cancel(request: string): Promise<unknown>
  get(path: string): Promise<unknown>
  post<Body>(path: ApiPath<unknown, Body>, body?: NoInfer<Body>): Promise<unknown>
  events(request: string, signal: AbortSignal, isBrief: boolean): AsyncIterable<Event>
  /** Runs jobs directly in slots. Undefined for a client with too few jobs to keep a slot busy. */
  readonly direct?: DirectJobApi | undefined
}

/** The request that accepted a part. `accepted` is `local` while the node buffers the part; the id may still change. */
export type AssignedRequestRef = Pick<RequestView, 'id' | 'isOpen' | 'accepted'>

export interface Job {
  readonly derivation: Derivation
  /** The request name to use if the job is submitted on its own. */
  readonly title: string
  readonly signal: AbortSignal
  /** Called when the mesh accepts the job, with the id of its request or part. */
  onAccepted?(id: string): void
  onRunning?(isRunning: boolean): void
  /** The expected run time, by which long jobs start first. */
  readonly costMs?: () => number
  /**
   * Receives the early output of a direct job, only before the job's outcome. If the job is retried, each run may
   * send one, and the result may come from another run than these bytes.
   */
  readonly onEarly?: ((bytes: Buffer) => void) | undefined
}

/** A job's outcome; cancelled if it has neither outputs nor a failure. */
export type JobOutcome = Pick<JobResult, 'cached' | 'node' | 'outputs' | 'failure' | 'attempt'> &
  Partial<Pick<JobResult, 'job' | 'buildMs' | 'cpuMs' | 'cachedMs'>> &
  InlineOutputs &
  Pick<WorkerFacts, 'machine'>

/** Cancels a job by name; a no-op if it has ended. Throws MESH0601 or MESH0603. */
export async function cancelJob(jobApi: JobApi, request: string, name: string): Promise<void> {
  const query = { request, name }
  const jobs = await callRoute((path) => jobApi.get(path), 'GET /api/jobs', z.array(JobView), {
    query,
  })
  for (const { id } of jobs)
    await jobApi.post(pathOf('POST /api/jobs/{id}/cancel', { id })).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0604')) throw error
    })
}
