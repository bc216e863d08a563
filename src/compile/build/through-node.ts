/** Sends direct jobs through the HTTP API of the client's node, which also reaches workers behind NAT. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { linesOf, type Client } from '../../client/api/client.ts'
import type { DirectJobApi, SlotOutcome } from '../../jobs/port.ts'
import { DirectJobEvent, DirectJobOutcome } from '../../wire/api/direct-jobs.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const POST = {
  method: 'POST',
  contentType: 'application/json',
  isLong: true,
  isTriedOnce: true,
} as const

export const throughNode = (client: Client): DirectJobApi => ({
  async run(job, signal, { onEarly } = {}) {
    const options = { ...POST, body: Buffer.from(JSON.stringify(job)), signal }
    if (onEarly === undefined)
      return decoded(await client.json(DirectJobOutcome, pathOf('POST /api/direct-jobs'), options))
    let outcome: DirectJobOutcome | undefined
    const path = pathOf('POST /api/direct-jobs/stream')
    for await (const line of linesOf(client.stream(path, signal, options))) {
      const event = parseWith(DirectJobEvent, JSON.parse(line), 'event of a direct job')
      if (event.kind === 'early')
        await onEarly({ bytes: Buffer.from(event.bytes, 'base64'), isLast: event.isLast })
      else outcome = event
    }
    if (outcome === undefined)
      throw new MeshError('MESH0101', `the daemon sent no outcome of ${job.derivation.name}`)
    return decoded(outcome)
  },
  async release(session) {
    await client.call('POST /api/direct-jobs/release', z.unknown(), { body: { session } })
  },
})

function decoded(outcome: DirectJobOutcome): SlotOutcome {
  if (outcome.kind !== 'built') return outcome
  const blobs = (outcome.blobs ?? []).map(([, text]) => Buffer.from(text, 'base64'))
  return { ...outcome, blobs: new Map(blobs.map((bytes) => [sha256(bytes), bytes])) }
}
