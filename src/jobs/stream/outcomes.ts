/** Converts a slot's finished job to the worker's response, and that response to the client's outcome. Pure. */
import { MeshError } from '../../base/errors.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { SlotOutcome } from '../port.ts'
import type { WorkerResponse } from '../../wire/work/job-messages.ts'
import { verifySignedResult } from '../../wire/jobs/result.ts'
import type { SlotJob } from '../../wire/work/slot-leases.ts'

/** Builds the worker's response. `job` is undefined if it never started. */
export function workerResponseOf(id: number, job: SlotJob | undefined): WorkerResponse {
  if (job?.finished === undefined) return { type: 'bounced', id }
  const {
    startedAtWall,
    finished: { outcome, phases },
  } = job
  if (outcome.kind !== 'built') return { type: 'reported', id }
  return {
    type: 'built',
    id,
    result: outcome.result,
    startedAtWall,
    phases,
    blobs: [],
    omitted: [],
  }
}

/** Verifies a response from the authenticated `worker`. Throws MESH0210 for another job's or node's result. */
export function outcomeFromWorkerResponse(
  answer: WorkerResponse,
  { name, key, worker }: { readonly name: string; readonly key: Digest; readonly worker: string },
): SlotOutcome {
  if (answer.type !== 'built') return { kind: answer.type }
  const { jobKey, builder, outputs, usage, exitCode, endedAtWallMs } = verifySignedResult(
    answer.result,
    {
      countersigned: false,
      from: worker,
    },
  )
  if (jobKey !== key || builder.peerId !== worker)
    throw new MeshError(
      'MESH0210',
      `${worker} answered job ${key} with a result of ${builder.peerId} for job ${jobKey}`,
    )
  const startedAt = new Date(answer.startedAtWall).toISOString()
  const endedAt = new Date(endedAtWallMs).toISOString()
  const attempt = { startedAt, endedAt, phases: answer.phases, exitCode }
  return {
    kind: 'built',
    result: { name, cached: false, node: builder.name, buildMs: usage.wallMs, outputs, attempt },
    cpuMs: usage.cpuMs,
  }
}
