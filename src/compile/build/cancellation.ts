/** Tells a person's cancel from the other ways in which a job ends without a result. */
import { MeshError } from '../../base/errors.ts'
import type { RequestView } from '../../wire/api/api.ts'

/** The only error of the mesh that fails a build. The code alone proves nothing: nodes also use it for lost clients. */
export class CancelledByUser extends MeshError {
  constructor(message: string) {
    super('MESH0304', message)
  }
}

/** The ids of the requests and jobs that the processes of a build have cancelled themselves. */
export interface OwnCancels {
  add(id: string): void
  has(id: string): boolean
}

/** Returns the error for a job that has neither outputs nor a failure. */
export function cancellationOf(
  { id, state }: Pick<RequestView, 'id' | 'state'>,
  job: string | undefined,
  own: OwnCancels,
): MeshError {
  if (state === 'cancelled' && !own.has(id))
    return new CancelledByUser(`the request ${id} was cancelled`)
  if ((state === 'waiting' || state === 'running') && job !== undefined && !own.has(job))
    return new CancelledByUser(`the job ${job} was cancelled`)
  return new MeshError('MESH0302', `the mesh has dropped jobs of ${id}`)
}
