/**
 * Floods that a malicious member can send, for the isolation test and its benchmark. Each runs until it is aborted, and
 * reconnects if it is disconnected.
 */
import { connect } from 'node:net'
import { setImmediate as turn } from 'node:timers/promises'
import type { MessageStream, StreamMuxerFactory } from '@libp2p/interface'
import { getNetConfig } from '@libp2p/utils'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { z } from 'zod'
import { encodeCbor, encodeObject } from '../../src/wire/codec/cbor.ts'
import type { FrameChannel } from '../../src/wire/codec/frame-channel.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import {
  ApiResponse,
  LOG_PROTOCOL,
  SubmitResponse,
  WorkMessage,
  type NodeRpcCall,
} from '../../src/wire/work/work-messages.ts'
import type { HostileMember } from './hostile-member.ts'

export type Flood = (member: HostileMember, signal: AbortSignal) => Promise<void>

/** Number of frames in flight. */
const AHEAD = 64
/** Number of concurrent dials. */
const DIALS = 8

const again = async (signal: AbortSignal, once: () => Promise<unknown>): Promise<void> => {
  while (!signal.aborted) {
    await once().catch(() => undefined)
    await turn()
  }
}

const side = (count: number, signal: AbortSignal, once: () => Promise<unknown>): Promise<unknown> =>
  Promise.all(Array.from({ length: count }, () => again(signal, once)))

/** Returns a flood that sends frames as fast as possible and discards the responses. */
const frames =
  (make: (member: HostileMember, at: number) => Uint8Array): Flood =>
  async (member, signal) => {
    let at = 0
    await again(signal, async () => {
      const channel = await member.openLink()
      const reading = drain(channel)
      while (!signal.aborted)
        await Promise.all(Array.from({ length: AHEAD }, () => channel.send(make(member, at++))))
      channel.close()
      await reading
    })
  }

const drain = async (channel: FrameChannel): Promise<void> => {
  while ((await channel.receive()) !== undefined);
}

const call = (id: number, what: NodeRpcCall): Uint8Array =>
  encodeObject(WorkMessage, { type: 'call', id, call: what })

const empty = {
  type: 'sync' as const,
  ackSeq: 0,
  state: 'ready' as const,
  note: '',
  environments: [],
  capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
  finished: [],
}
const BIG = encodeObject(WorkMessage, {
  ...empty,
  seq: 1,
  running: Array.from({ length: 4096 }, (_, at) => ({
    attempt: `a-${at.toString(36).padStart(10, 'a')}`,
    phase: 'building' as const,
    phases: {},
  })),
})

const PINGS = (() => {
  const ping = Buffer.from([0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7])
  return Buffer.concat(Array.from({ length: 5000 }, () => ping))
})()

/** Size of a worst-case log that consists of very short lines. */
const LOG_BYTES = 64 * 1024 * 1024
const PRINT = `yes | head -c ${LOG_BYTES}; : > "$out"`

/** Runs a job with a huge log, and returns the log's location. */
async function print(member: HostileMember, signal: AbortSignal): Promise<z.infer<typeof Target>> {
  const link = await member.openPeer()
  const submission = member.submit(PRINT)
  await link.call(submission, SubmitResponse, { signal })
  const { id } = submission.request
  for (;;) {
    const asked = member.ask('GET', `/api/jobs/${id}/log-target?attempt=0`)
    const { status, body } = await link.call(asked, ApiResponse, { signal })
    const target = status === 200 ? Target.parse(JSON.parse(body)) : undefined
    if (target?.isLive === false) return target
    await turn()
  }
}
const Target = z.object({
  attempt: z.string(),
  peerId: z.string(),
  ticket: z.string(),
  isLive: z.boolean(),
})

/** All floods. The last ones get their source address blocked for a few seconds. */
export const FLOODS: Readonly<Record<string, Flood>> = {
  streams: async (member, signal) => {
    await side(4, signal, async () => {
      const connection = await member.connect()
      while (!signal.aborted && connection.status === 'open')
        await Promise.all(
          Array.from({ length: 16 }, async () => {
            const stream = await connection.newStream(LOG_PROTOCOL)
            stream.abort(new Error('enough'))
          }),
        )
    })
  },
  pings: async (member, signal) => {
    await again(signal, async () => {
      const raw = Promise.withResolvers<MessageStream>()
      const plain = yamux()()
      const muxer: StreamMuxerFactory = {
        protocol: plain.protocol,
        createStreamMuxer(connection) {
          raw.resolve(connection)
          return plain.createStreamMuxer(connection)
        },
      }
      const { node, connection } = await member.connectWith(muxer)
      try {
        const stream = await raw.promise
        while (!signal.aborted && connection.status === 'open') {
          if (!stream.send(PINGS)) await stream.onDrain({ signal })
          await turn()
        }
      } finally {
        await node.stop()
      }
    })
  },
  'small frames': frames((_, at) => encodeObject(WorkMessage, { type: 'abort', id: at })),
  'big frames': frames(() => BIG),
  calls: frames((_, at) => call(at, { method: 'locate', refs: [], entries: [], failed: [] })),
  questions: frames((member, at) => call(at, member.ask('GET', '/api/jobs'))),
  submissions: frames((member, at) =>
    call(at, member.submit(...Array.from({ length: 100 }, (_, job) => `: ${job}`))),
  ),
  announcements: frames((_, at) =>
    call(at, {
      method: 'announce',
      from: null,
      added: Array.from({ length: 4096 }, (__, n) => sha256(`${at} ${n}`)),
      gone: [],
      to: { digest: sha256(String(at)), count: 4096 },
    }),
  ),
  'log bytes': async (member, signal) => {
    const { attempt, peerId, ticket } = await print(member, signal)
    const asked = { v: 1, attempt, peerId, ticket, offsetBytes: 0, follow: false }
    await side(16, signal, async () => {
      const channel = await member.openChannel(LOG_PROTOCOL)
      await channel.send(encodeCbor(asked))
      await drain(channel)
    })
  },
  'connections of one member': async (member, signal) => {
    await side(DIALS, signal, () => member.connect())
  },
  'connections of strangers': async (member, signal) => {
    await side(DIALS, signal, () => member.knock())
  },
  'sockets that say nothing': async ({ address }, signal) => {
    const { host, port } = getNetConfig(multiaddr(address))
    await side(
      256,
      signal,
      () =>
        new Promise<void>((resolve) => {
          const socket = connect(port ?? 0, host)
          socket.resume()
          socket.once('error', () => undefined)
          socket.once('close', () => resolve())
          signal.addEventListener('abort', () => socket.destroy(), { once: true })
        }),
    )
  },
}
