/** Connects the job queue to this node's API, with the credentials of one gRPC call. */
import type { JobApi } from '../../jobs/port.ts'
import type { RootWaitPolicy } from '../../jobs/root-outage-timeout.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import { RequestView } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { GrpcError, STATUS } from '../grpc/status.ts'
import { eventsOf, type GatewayRequestApi } from '../requests.ts'

const ROOT_MS = 5 * 60_000

export const ROOT_WAIT_POLICY: RootWaitPolicy = {
  waitMs: () => ROOT_MS,
  error: () =>
    new GrpcError(
      STATUS.failedPrecondition,
      `MESH0120: the root was not reached for ${ROOT_MS / 60_000} min; see: mesh status`,
    ),
}

export const inProcessJobApi = (requests: GatewayRequestApi): JobApi => ({
  async submit(id, part) {
    if (part.partOf !== undefined)
      return parseWith(
        RequestView,
        parseApiResponse(await requests.submitPart(id, part)),
        'request',
      )
    await requests.submit(id, part)
    return { id, accepted: 'owned' }
  },
  cancel: (id) => requests.cancel(id),
  get: async (path) => parseApiResponse(await requests.ask(path)),
  post: async (path, body) =>
    parseApiResponse(await requests.ask(path, body === undefined ? '' : JSON.stringify(body))),
  events: (id, signal, isBrief) => eventsOf(requests.events(id, signal, isBrief)),
  direct: requests.direct,
})
