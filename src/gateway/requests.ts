/** The interface through which the gateways submit and follow builds on behalf of a user. */
import type { DirectJobApi } from '../jobs/port.ts'
import { Event } from '../wire/api/api.ts'
import { parseWith } from '../wire/codec/cbor.ts'
import type { ApiResponse } from '../wire/work/work-messages.ts'
import type { UploadReporter } from './nix/nix-objects.ts'
import type { AskJson } from '../wire/routes/route-call.ts'
import { parseApiResponse } from '../wire/work/api-response.ts'

export interface GatewayRequestApi {
  /** Submits a request, and resolves when it is accepted. */
  submit(id: string, submission: unknown): Promise<void>
  /** Submits a part of an open request. The response describes the request that accepted it. */
  submitPart(id: string, submission: unknown): Promise<ApiResponse>
  cancel(id: string): Promise<ApiResponse>
  /** Calls the API: POST if there is a body, otherwise GET. */
  ask(path: string, body?: string): Promise<ApiResponse>
  /** Streams a request's events. `isBrief` omits the per-job events. */
  events(id: string, signal: AbortSignal, isBrief?: boolean): AsyncIterable<string>
  /** Follows the log of an attempt, by its number. 0 is the last one, or the build of a cache hit. */
  log(job: string, attempt: number, signal: AbortSignal): AsyncIterable<Uint8Array>
  readonly direct?: DirectJobApi
  /** Reports uploaded Nix objects, so that all nodes can find them. */
  readonly announce: UploadReporter
}

export const askJsonOf =
  (requests: Pick<GatewayRequestApi, 'ask'>): AskJson =>
  async (path, body) =>
    parseApiResponse(await requests.ask(path, body === '' ? undefined : body))

/** Parses events from chunks of complete JSON lines. */
export async function* eventsOf(texts: AsyncIterable<string>): AsyncGenerator<Event> {
  for await (const text of texts)
    for (const line of text.split('\n')) yield parseWith(Event, JSON.parse(line), 'event')
}
