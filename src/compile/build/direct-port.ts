/** Sends direct jobs through the HTTP API of the local node. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { linesOf, type Client } from '../../client/api/client.ts'
import type { DirectJobApi } from '../../jobs/port.ts'
import { DirectJobEvent, DirectJobOutcome } from '../../wire/api/direct-jobs.ts'
import { parseWith } from '../../wire/codec/cbor.ts'

const POST = {
  method: 'POST',
  contentType: 'application/json',
  isLong: true,
  isTriedOnce: true,
} as const

export const directPortOf = (client: Client): DirectJobApi => ({
  async run(job, signal, onEarly) {
    const options = { ...POST, body: Buffer.from(JSON.stringify(job)), signal }
    if (onEarly === undefined)
      return await client.json(DirectJobOutcome, '/api/direct-jobs', options)
    let outcome: DirectJobOutcome | undefined
    for await (const line of linesOf(client.stream('/api/direct-jobs/stream', signal, options))) {
      const event = parseWith(DirectJobEvent, JSON.parse(line), 'event of a direct job')
      if (event.kind === 'early')
        await onEarly({ bytes: Buffer.from(event.bytes, 'base64'), isLast: event.isLast })
      else outcome = event
    }
    if (outcome === undefined)
      throw new MeshError('MESH0101', `the daemon sent no outcome of ${job.derivation.name}`)
    return outcome
  },
  async release(session) {
    await client.send(z.unknown(), 'POST', '/api/direct-jobs/release', { session })
  },
})
