/** The mesh as a user of it sees it: what clients of other protocols need to have something built. */
import type { DirectPort } from '../jobs/port.ts'
import { Event } from '../wire/api/api.ts'
import { parseWith } from '../wire/codec/cbor.ts'
import type { ApiAnswer } from '../wire/work/work-messages.ts'
import type { Announce } from './nix/store-objects.ts'

/** The requests of one user. */
export interface Requests {
  /** Resolves when the mesh has it. */
  submit(id: string, submission: unknown): Promise<void>
  /** The same for a part of an open request. The answer is the request that took it. */
  submitPart(id: string, submission: unknown): Promise<ApiAnswer>
  cancel(id: string): Promise<ApiAnswer>
  /** A question to the API; a POST if it has a body. */
  ask(path: string, body?: string): Promise<ApiAnswer>
  /** `isBrief` leaves out the events of jobs. */
  events(id: string, signal: AbortSignal, isBrief?: boolean): AsyncIterable<string>
  log(job: string, signal: AbortSignal): AsyncIterable<Uint8Array>
  readonly direct?: DirectPort
  /** Lets all nodes find what was uploaded here. */
  readonly announce: Announce
}

/** Each text has lines of JSON. */
export async function* eventsOf(texts: AsyncIterable<string>): AsyncGenerator<Event> {
  for await (const text of texts)
    for (const line of text.split('\n')) yield parseWith(Event, JSON.parse(line), 'event')
}
