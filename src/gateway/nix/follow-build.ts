/** Submits the build of a Nix client as a request, and passes on its logs. */
import type { Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomId, type Random } from '../../base/random.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import {
  BLOCKING_WAIT_REASONS,
  PRIORITY_DEFAULT,
  RequestResults,
  RequestView,
} from '../../wire/api/api.ts'
import { GraphJson } from '../../wire/jobs/derivation.ts'
import { eventsOf, type GatewayRequestApi } from '../requests.ts'
import { LOOKUPS_AT_ONCE, type ServeDeps } from './session.ts'
import type { NixObjects } from './nix-objects.ts'
import { fitsOneCall, submitInPieces, withAllResults } from '../../jobs/large-graph.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { parseApiResponse } from '../../wire/work/api-response.ts'
import type { ApiResponse } from '../../wire/work/work-messages.ts'
import type { ZodType } from 'zod'
import { JobLogs } from './job-logs.ts'

interface Deps extends Pick<ServeDeps, 'keep'> {
  readonly clock: Clock
  readonly random: Random
  readonly objects: NixObjects
  readonly requests: GatewayRequestApi
}

/** The request is cancelled if its client disconnects. Jobs shared with other requests continue. */
export async function followBuild(
  deps: Deps,
  ...[{ graph, takesCopy }, observer]: Parameters<ServeDeps['build']>
): Promise<RequestView> {
  const { random, objects, requests } = deps
  const { signal } = observer
  const id = randomId(random, 'r')
  if (fitsOneCall(graph)) await requests.submit(id, { graph: GraphJson.parse(graph), takesCopy })
  else
    await submitInPieces(
      {
        clock: deps.clock,
        random,
        signal,
        put: async (pieceId, piece) =>
          parsed(RequestView, await requests.submitPart(pieceId, piece)),
        cancel: () => requests.cancel(id),
      },
      id,
      { graph, takesCopy, priority: PRIORITY_DEFAULT, keepGoing: false, noWait: false },
    )
  await using logs = new JobLogs(deps, graph, observer)
  let reason = ''
  try {
    for await (const event of eventsOf(requests.events(id, signal))) {
      if (event.type === 'notice' && event.root !== undefined) observer.notice(event.text)
      if (event.type === 'job') {
        const { job } = event
        if (job.why && BLOCKING_WAIT_REASONS.has(job.why.class) && job.why.text !== reason) {
          reason = job.why.text
          observer.notice(`${job.name} waits: ${reason}: mesh why ${job.id}`)
        }
        logs.update(job)
      }
      if (event.type !== 'end') continue
      const ended = await withAllResults(event.request, async (path) =>
        parsed(RequestResults, await requests.ask(path)),
      )
      const outputs = Object.values(ended.outputs).flatMap((named) => Object.values(named))
      await mapLimited(outputs, LOOKUPS_AT_ONCE, async (output) => {
        if (output.kind === 'dir') deps.keep(await objects.built(output, signal))
      })
      await logs.finish()
      return ended
    }
  } catch (error) {
    if (signal.aborted) await requests.cancel(id)
    throw error
  }
  await requests.cancel(id)
  throw new MeshError('MESH0304', 'the client left')
}

const parsed = <T>(schema: ZodType<T>, response: ApiResponse): T =>
  parseWith(schema, parseApiResponse(response), 'response of the root')
