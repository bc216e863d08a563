/** Fuzzes a peer link with an admitted peer that sends arbitrary protocol messages. */
import assert from 'node:assert/strict'
import { MeshError } from '../../../src/base/errors.ts'
import {
  openPeerLink,
  type LinkHandlers,
  type PeerLink,
} from '../../../src/node/links/peer-link.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import {
  ApiResponse,
  CallStatus,
  BlobLocations,
  WorkMessage,
  type NodeRpcCall,
} from '../../../src/wire/work/work-messages.ts'
import { hello } from '../../node/hosts.ts'
import type { Dice } from '../../sim/dice.ts'
import { log, StepClock, turnOver } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { BUILDER, OWNER } from '../../wire/samples.ts'
import { hostileBytes, mustEnd } from '../hostile.ts'
import { MESSAGES, proof } from '../samples.ts'
import { cbor, machine, type Machine } from '../target.ts'

const MESSAGE_BYTES = MESSAGES.map((message) => encodeObject(WorkMessage, message))
const HELLOS = MESSAGE_BYTES.slice(0, 1)
const WORDS = MESSAGE_BYTES.slice(1)
const CALLS: readonly (readonly [
  NodeRpcCall,
  typeof ApiResponse | typeof BlobLocations | typeof CallStatus,
])[] = [
  [{ method: 'api', verb: 'GET', path: '/', body: '', proof, hops: 0 }, ApiResponse],
  [{ method: 'locate', refs: [], entries: [], failed: [] }, BlobLocations],
  [{ method: 'appeared', digests: [] }, CallStatus],
]

/** Returns call handlers that succeed or fail at random, quoting the peer's input in their errors. */
function handlersOf(dice: Dice): LinkHandlers {
  return {
    onCall(call, { signal }) {
      const text =
        JSON.stringify(call).slice(0, dice.between(0, 200)) + '🎉'.repeat(dice.between(0, 9_000))
      switch (dice.between(0, 4)) {
        case 0:
          return Promise.reject(new MeshError('MESH0601', text, { hints: [text, text] }))
        case 1:
          return Promise.reject(new Error(text))
        case 2:
          return new Promise((_, reject) =>
            signal.addEventListener('abort', () => reject(signal.reason)),
          )
        case 3:
          return (async function* () {
            for (let left = dice.between(0, 20); left > 0; left--) yield new Uint8Array(left)
            if (dice.chance(0.2)) throw new MeshError('MESH0505', text)
          })()
        default:
          return Promise.resolve(encodeObject(CallStatus, { ok: true, bytes: 0, message: '' }))
      }
    },
  }
}

async function askAll(link: PeerLink, signal: AbortSignal): Promise<void> {
  const judge = (error: unknown): void => {
    if (!(error instanceof MeshError) && error !== signal.reason) throw error
  }
  const asked = CALLS.map(([call, answer]) => link.call<unknown>(call, answer, { signal }))
  const streamed = (async () => {
    const events: NodeRpcCall = { method: 'events', request: 'r-aaaaaa', proof, hops: 0 }
    for await (const _ of link.stream(events, ApiResponse, { signal })) continue
  })()
  await Promise.all([...asked, streamed].map((promise) => promise.then(() => undefined, judge)))
}

async function readAll(channel: FrameChannel): Promise<void> {
  for (let frame = await channel.receive(); frame !== undefined; frame = await channel.receive())
    decodeObject(WorkMessage, frame, 'what the link says')
}

async function playPeerLink(dice: Dice): Promise<void> {
  const clock = new StepClock()
  const [channel, peer] = memoryChannels({ remotePeers: [BUILDER.peerId, OWNER.peerId] })
  const leaving = new AbortController()
  const reading = readAll(peer)
  const decode = (bytes: Uint8Array): unknown => decodeObject(WorkMessage, bytes, 'message')
  void peer.send(
    dice.chance(0.8) ? (HELLOS[0] ?? assert.fail()) : hostileBytes(dice, HELLOS, cbor(), decode),
  )
  let link: PeerLink
  try {
    const own = hello(OWNER.peerId, 'own')
    link = await mustEnd(
      'opening',
      openPeerLink(
        { channel, clock, log },
        { hello: own, handlers: () => handlersOf(dice), signal: leaving.signal },
      ),
    )
  } catch (error) {
    if (!(error instanceof MeshError)) throw error
    return
  }
  const asking = askAll(link, leaving.signal)
  for (let left = dice.between(1, 20); left > 0; left--) {
    // The link may already be closed.
    peer.send(hostileBytes(dice, WORDS, cbor(), decode)).catch(() => undefined)
    if (dice.chance(0.3)) await turnOver()
    if (dice.chance(0.05)) clock.step(dice.between(0, 6_000))
  }
  if (dice.chance(0.2)) leaving.abort(new Error('enough'))
  await turnOver()
  if (dice.chance(0.5)) link.close('enough')
  else peer.close()
  await mustEnd('the link', link.closed)
  await mustEnd('a call', asking)
  await mustEnd('the channel', reading)
}

export const LINKS: readonly Machine[] = [
  machine('peer-link', playPeerLink, { testIterations: 30 }),
]
