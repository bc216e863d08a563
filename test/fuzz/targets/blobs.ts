/** Fuzzes blob exchange with a malicious peer. */
import assert from 'node:assert/strict'
import { MeshError } from '../../../src/base/errors.ts'
import { SourceError } from '../../../src/store/blob-source.ts'
import { openCasLink, type CasLink, type CasLinkOptions } from '../../../src/store/cas-link.ts'
import { ChunkSet } from '../../../src/store/swarm/chunk-set.ts'
import {
  SwarmStateMachine,
  type ChunkAnnouncement,
} from '../../../src/store/swarm/swarm-state-machine.ts'
import {
  decodeCasFrame,
  encodeCasMessage,
  encodeData,
  type CasMessage,
} from '../../../src/wire/blobs/cas-messages.ts'
import { CHUNKED_BYTES_MIN, encodeChunkList } from '../../../src/wire/blobs/chunk-list.ts'
import { sha256, type BlobRef } from '../../../src/wire/core/digest.ts'
import { bytesOf, refOf } from '../../contract/blob-store.ts'
import type { Dice } from '../../sim/dice.ts'
import { chunkListOf } from '../../store/chunk-support.ts'
import {
  log,
  memoryChannels,
  StepClock,
  turnOver,
  type MemoryChannel,
} from '../../store/support.ts'
import { bytesIn, SwarmMesh, type MeshNode } from '../../store/swarm-mesh.ts'
import { hostileBytes, mustEnd } from '../hostile.ts'
import { mutated } from '../mutate.ts'
import { CAS_MESSAGES } from '../samples.ts'
import { BYTES, cbor, machine, type Machine, type Started } from '../target.ts'
import { storeHostileBatch } from '../../support/batches.ts'

const BIG = bytesOf(CHUNKED_BYTES_MIN + 1_000_000, 3)
const REF = refOf(BIG)
const LIST = chunkListOf(BIG)
const SMALL = Buffer.from('a small blob')
const FRAME = cbor({ headBytes: 1 })

/** Rewrites a sample message to refer to an existing blob. */
function about(message: CasMessage, { digest, size }: BlobRef): CasMessage {
  if (message.type === 'have') return { ...message, digests: [digest, sha256('b')] }
  if (message.type === 'get') return { ...message, items: [{ digest, size, offset: 5, length: 5 }] }
  if (message.type === 'offer') return { ...message, refs: [{ digest, size }] }
  if (message.type === 'join') {
    const bitmap = new Uint8Array(Math.ceil(LIST.chunks.length / 8))
    return { ...message, digest, size, list: sha256(encodeChunkList(LIST)), bitmap }
  }
  return 'digest' in message ? { ...message, digest } : message
}

const WORDS = [REF, refOf(SMALL)].flatMap((ref) =>
  CAS_MESSAGES.map((message) => encodeCasMessage(about(message, ref))),
)
const HELLO = WORDS.slice(0, 1)
const DATA = [encodeData([{ id: 1, item: 0, offset: 0, isLast: true, bytes: SMALL }])]

/** Sends each kind of request to the malicious peer. Each must end with a response or a source error. */
async function askAll(link: CasLink, signal: AbortSignal): Promise<void> {
  const { source } = link
  const fetch = async (ref: BlobRef): Promise<void> => {
    let given = 0
    for await (const bytes of (await source.fetch(ref, { offsetBytes: 0, signal })) ?? [])
      given += bytes.byteLength
    assert(given <= ref.size, 'more was given than was asked for')
  }
  const asked = [
    fetch(refOf(SMALL)),
    fetch({ digest: sha256('x'), size: 3_000_000 }),
    storeHostileBatch(source.fetchMany?.([refOf(SMALL)], { signal })),
    (async () => source.has?.([REF.digest], { signal }))(),
    (async () => source.chunkList?.(REF.digest, { signal }))(),
    link.offer([REF], { signal }),
  ]
  for (const result of await Promise.allSettled(asked))
    if (result.status === 'rejected' && !(result.reason instanceof SourceError))
      assert.equal(result.reason, signal.reason)
}

async function readAll(channel: MemoryChannel): Promise<void> {
  for (let frame = await channel.receive(); frame !== undefined; frame = await channel.receive())
    decodeCasFrame(frame)
}

async function startCasLink(): Promise<Started> {
  const clock = new StepClock()
  const mesh = new SwarmMesh()
  const { store, swarms } = await mesh.add('node', { clock })
  await store.put(BIG)
  await store.put(SMALL)
  const list = encodeChunkList(LIST)
  const options: CasLinkOptions = {
    store,
    swarms,
    encodedListOf: async (digest) => (digest === REF.digest ? list : undefined),
    async onOffer(refs, source, signal) {
      for (const ref of refs.slice(0, 3))
        for await (const _ of (await source.fetch(ref, { offsetBytes: 0, signal })) ?? []) continue
    },
  }
  let links = 0
  return {
    async play(dice) {
      const [channel, far] = memoryChannels()
      const near = Object.assign(channel, { remotePeer: `peer ${++links % 50}` })
      const link = openCasLink({ channel: near, clock, log }, options)
      const leaving = new AbortController()
      const reading = dice.chance(0.9) ? readAll(far) : undefined
      const asking = askAll(link, leaving.signal)
      const say = (frame: Uint8Array): void => void far.send(frame).catch(() => undefined)
      say(dice.chance(0.9) ? (HELLO[0] ?? assert.fail()) : mutated(dice, HELLO, FRAME))
      for (let left = dice.between(1, 20); left > 0; left--) {
        if (dice.chance(0.3)) say(mutated(dice, DATA, BYTES))
        else say(hostileBytes(dice, WORDS, FRAME, decodeCasFrame))
        if (dice.chance(0.3)) await turnOver()
        if (dice.chance(0.1)) clock.step(dice.between(0, 6_000))
      }
      if (dice.chance(0.2)) leaving.abort(new Error('enough'))
      await turnOver()
      if (dice.chance(0.5)) link.close()
      else far.close()
      await mustEnd('the link', link.closed)
      await mustEnd('a question', asking)
      if (reading !== undefined) await mustEnd('the channel', reading)
      clock.step(60_000)
      await turnOver()
      assert(swarms.count <= 1, `${swarms.count} swarms are left`)
    },
    [Symbol.asyncDispose]: () => mesh[Symbol.asyncDispose](),
  }
}

/** Checks that a download succeeds from an honest node while another sends mutated frames. */
async function playSwarm(dice: Dice): Promise<void> {
  await using mesh = new SwarmMesh()
  const clock = new StepClock()
  const add = async (name: string): Promise<MeshNode> => {
    const node = await mesh.add(name, { clock })
    await node.store.put(BIG)
    mesh.track(REF.digest, node)
    return node
  }
  const [honest, hostile] = [await add('honest'), await add('hostile')]
  const share = dice.pick([0.02, 0.2, 1])
  hostile.transform = (frame) => {
    if (!dice.chance(share)) return frame
    return mutated(dice, [frame], decodeCasFrame(frame)?.type === 'data' ? BYTES : FRAME)
  }
  const node = await mesh.add('node', { clock })
  const fetching = node.fetcher.fetch(REF, {
    hints: [...hostile.hints(node), ...honest.hints(node)],
    signal: new AbortController().signal,
  })
  await clock.run(fetching)
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
}

const NEIGHBOURS = ['a', 'b', 'c', 'd']
const LENGTHS = Array.from({ length: 100 }, () => 256 * 1024)

/** Feeds random events to the pure swarm state machine, which must request only chunks that it lacks. */
function playCore(dice: Dice): void {
  const random = {
    bytes: (count: number) => Uint8Array.from({ length: count }, () => dice.between(0, 255)),
  }
  const bitmap = (): Uint8Array<ArrayBuffer> => {
    const bytes = new Uint8Array(dice.chance(0.9) ? 13 : dice.between(0, 20))
    for (const at of bytes.keys()) bytes[at] = dice.pick([0, 1, 15, 255])
    return bytes
  }
  const have = dice.chance(0.3) ? ChunkSet.full(LENGTHS.length) : new ChunkSet(LENGTHS.length)
  const core = new SwarmStateMachine({ random }, { lengths: LENGTHS, have })
  let nowMs = 0
  for (let left = dice.between(1, 60); left > 0; left--) {
    const id = dice.pick(NEIGHBOURS)
    const chunk = dice.pick([0, 1, 50, 99, 100, 98_303])
    try {
      switch (dice.between(0, 9)) {
        case 0:
          core.addMember(
            id,
            ChunkSet.fromBytes(LENGTHS.length, bitmap()),
            dice.chance(0.5) ? undefined : 0,
            nowMs,
          )
          break
        case 1:
          core.heard(id, { bitmap: bitmap() }, nowMs)
          break
        case 2:
          core.heard(id, { added: [chunk, chunk, 3] }, nowMs)
          break
        case 3:
          core.addSource(id, nowMs)
          break
        case 4:
          core.remove(id, nowMs)
          break
        case 5:
          core.ended(id, dice.between(0, 20), dice.pick(['done', 'refused', 'failed']), nowMs)
          break
        case 6:
          core.asked(id, chunk)
          break
        case 7:
          core.sent(id, chunk, nowMs)
          break
        case 8:
          core.know(id)
          break
        default:
          if (chunk < LENGTHS.length) core.got(chunk, id)
      }
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
    }
    nowMs += dice.pick([0, 10, 300, 6_000])
    for (const effect of core.step(nowMs)) {
      if (effect.type === 'ask') {
        const end = effect.first + effect.count
        assert(effect.count > 0 && effect.first >= 0 && end <= LENGTHS.length, 'no such chunks')
      }
      if (effect.type === 'bits')
        encodeCasMessage({ type: 'bits', digest: REF.digest, ...wire(effect.bits) })
    }
    const dueAtMs = core.nextDeadlineMs(nowMs)
    assert(dueAtMs === undefined || !Number.isNaN(dueAtMs))
  }
}

const wire = (bits: ChunkAnnouncement): { added: number[] } | { bitmap: Uint8Array<ArrayBuffer> } =>
  'added' in bits ? { added: [...bits.added] } : bits

export const BLOBS: readonly Machine[] = [
  { name: 'cas-link', start: startCasLink, testIterations: 50 },
  machine('swarm-fetch', playSwarm, { testIterations: 1 }),
  machine('swarm-core', playCore),
]
