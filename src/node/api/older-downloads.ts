/** Keeps `mesh get` and `mesh mirror export` of 0.4 and earlier from exiting with 0 when outputs are missing. */
import type { IncomingMessage } from 'node:http'
import { MeshError } from '../../base/errors.ts'
import { RequestView } from '../../wire/api/api.ts'
import type { ApiResponse } from '../../wire/work/work-messages.ts'

const DOWNLOAD_PATH = /^\/api\/requests\/[^/?]+\?outputs=1$/

/** Throws MESH0604 if such a client would get a part of a result. Unlike other HTTP clients, it sends no User-Agent. */
export function checkOlderDownload(
  { url = '', headers }: IncomingMessage,
  answer: ApiResponse,
): void {
  if (headers['user-agent'] !== undefined || answer.status !== 200 || !DOWNLOAD_PATH.test(url))
    return
  const { id, state, counts, incomplete } = RequestView.parse(JSON.parse(answer.body))
  const builtCount = counts.built + counts.cached
  // These clients already fail if there is no output, or an incomplete one.
  if (builtCount === 0 || incomplete !== undefined) return
  if (state === 'done' || builtCount === counts.total) return
  throw new MeshError(
    'MESH0604',
    `${id} is ${state}, with ${builtCount} of ${counts.total} jobs built, and your version of mesh would take that for the whole result`,
    { hints: [`upgrade mesh, or get what was built with: mesh wait ${id} -o DIR`] },
  )
}
