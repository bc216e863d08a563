/** Tests that valid messages round-trip and invalid messages are rejected. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { SandboxShellQuery, Submission } from '../../src/wire/api/api.ts'
import {
  DATA_BYTES_MAX,
  decodeBatchRequest,
  decodeCasFrame,
  encodeBatchRequest,
  encodeCasMessage,
  encodeData,
  GET_ITEMS_MAX,
  type CasMessage,
  type DataPiece,
} from '../../src/wire/blobs/cas-messages.ts'
import { decodeObject, encodeCbor, encodeObject, parseWith } from '../../src/wire/codec/cbor.ts'
import { CREDENTIALS_MAX } from '../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { JournalRecord } from '../../src/wire/work/journal-records.ts'
import {
  LEASE_MS,
  HEARTBEAT_MS,
  Lease,
  RUNNING_ATTEMPTS_MAX,
  WorkMessage,
  type NodeRpcCall,
} from '../../src/wire/work/work-messages.ts'
import { signResult } from '../../src/wire/jobs/result.ts'
import { environment, peerOf, requestWire, derivation, submissionOf } from '../scheduler/samples.ts'
import { BUILDER, RESULT } from './samples.ts'

const refused = { code: 'MESH0210' }
const attempt = 'a-23456789abcdefgh'

const sync: WorkMessage = {
  type: 'sync',
  seq: 7,
  ackSeq: 6,
  state: 'ready',
  note: 'ünï',
  environments: [environment({ tools: { m4: null, flex: '1' } })],
  capacity: { cpus: 4, memoryBytes: 2 ** 40, diskBytes: 2 ** 50 },
  running: [{ attempt, phase: 'building', phases: { fetch: 12 } }],
  finished: [
    {
      attempt,
      outcome: { kind: 'built', result: signResult(RESULT, BUILDER) },
      usage: RESULT.usage,
      phases: {},
      bytes: { peer: 1, mirror: 2, local: 3 },
    },
    {
      attempt,
      outcome: { kind: 'cancelled' },
      usage: null,
      phases: {},
      bytes: { peer: 0, mirror: 0, local: 0 },
    },
    {
      attempt,
      outcome: { kind: 'missing', inputs: [sha256('x')], message: 'gone' },
      usage: null,
      phases: {},
      bytes: { peer: 0, mirror: 0, local: 0 },
    },
  ],
}
const calls: NodeRpcCall[] = [
  {
    method: 'submitSigned',
    hops: 0,
    submission: submissionOf(
      requestWire('r', [
        derivation('a', { sources: ['s'], urls: ['https://a'] }),
        derivation('b', { after: ['a'] }),
      ]),
    ),
  },
  { method: 'api', verb: 'GET', path: '/api/status', body: '', proof: new Uint8Array(8), hops: 0 },
  {
    method: 'locate',
    refs: [{ digest: sha256('a'), size: 1 }],
    entries: [{ kind: 'dir', digest: sha256('b'), size: 2 }],
    failed: [peerOf('x')],
  },
]

const roundTrip = (message: WorkMessage): WorkMessage =>
  decodeObject(WorkMessage, encodeObject(WorkMessage, message), 'message')

test('work-messages: messages survive encoding and decoding', () => {
  assert.deepEqual(roundTrip(sync), sync)
  for (const [id, call] of calls.entries())
    assert.deepEqual(roundTrip({ type: 'call', id, call }), { type: 'call', id, call })
})

test('work-messages: a lease carries valid credential names only', () => {
  const lease: Lease = {
    attempt,
    job: 'j-23456789',
    name: 'a',
    action: new Uint8Array(2),
    jobKey: sha256('job'),
    userland: null,
    isolation: 'namespace',
    epoch: 1,
    cpus: 1,
    memoryBytes: 0,
    diskBytes: 0,
    limits: { timeoutMs: 1, maxSilentMs: 1, maxLogBytes: 1024 },
    credentials: ['npm-token', 'a.pem'],
    hints: [],
    peers: [],
    urls: [],
  }
  assert.deepEqual(decodeObject(Lease, encodeObject(Lease, lease), 'lease'), lease)
  const names = Array.from({ length: CREDENTIALS_MAX + 1 }, (_, at) => `n${at}`)
  for (const credentials of [['../x'], names])
    assert.equal(Lease.safeParse({ ...lease, credentials }).success, false)
})

test('work-messages: keys that a newer peer adds are dropped, unknown messages refused', () => {
  const value: unknown = { type: 'abort', id: 1, later: true }
  assert.deepEqual(decodeObject(WorkMessage, encodeCbor(value), 'message'), {
    type: 'abort',
    id: 1,
  })
  assert.throws(() => decodeObject(WorkMessage, encodeCbor({ type: 'other' }), 'message'), refused)
})

test('work-messages: lists, numbers and texts beyond their bounds are refused', () => {
  const run = { attempt, phase: 'building', phases: {} }
  for (const changes of [
    { seq: -1 },
    { seq: 1.5 },
    { seq: 2 ** 53 },
    { note: 'x'.repeat(1025) },
    { note: 'a\0' },
    { state: 'lost' },
    { running: Array.from({ length: RUNNING_ATTEMPTS_MAX + 1 }, () => run) },
    { running: [{ ...run, attempt: '../x' }] },
    { capacity: { cpus: Number.MAX_SAFE_INTEGER + 1, memoryBytes: 0, diskBytes: 0 } },
    { environments: [{}] },
  ]) {
    const bytes = encodeCbor({
      type: 'sync',
      seq: 1,
      ackSeq: 1,
      state: 'ready',
      note: '',
      environments: [],
      capacity: { cpus: 1, memoryBytes: 1, diskBytes: 1 },
      running: [],
      finished: [],
      ...changes,
    })
    assert.throws(
      () => decodeObject(WorkMessage, bytes, 'message'),
      refused,
      JSON.stringify(changes).slice(0, 80),
    )
  }
})

test('work-messages: random bytes are rejected with MESH0210', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 100 }), (bytes) => {
      assert.throws(() => decodeObject(WorkMessage, bytes, 'message'), refused)
    }),
  )
})

test('work-messages: a lease outlives several heartbeats', () => {
  assert(LEASE_MS >= 4 * HEARTBEAT_MS)
})

test('journal records: an accepted request survives encoding and decoding', () => {
  const request = requestWire(
    'r',
    [derivation('a', { sources: ['s'] }), derivation('b', { after: ['a'], tools: ['flex'] })],
    { keepGoing: true },
  )
  const fact: JournalRecord = { type: 'accepted', request }
  assert.deepEqual(decodeObject(JournalRecord, encodeObject(JournalRecord, fact), 'fact'), fact)
})

test('api: a submission requires only a graph', () => {
  const { graph } = requestWire('r', [derivation('a')])
  assert.deepEqual(Submission.parse(JSON.parse(JSON.stringify({ graph }))), {
    graph,
    priority: 50,
    keepGoing: false,
    noWait: false,
    takesCopy: false,
  })
  assert.equal(Submission.safeParse({ graph, priority: 101 }).success, false)
})

test("api: a shell's argv must be a JSON list of strings", () => {
  assert.deepEqual(SandboxShellQuery.parse({ pid: '1', argv: '["sh","-c"]' }).argv, ['sh', '-c'])
  for (const argv of ['', '[', 'sh', '{}', '[1]'])
    assert.throws(() => parseWith(SandboxShellQuery, { pid: '1', argv }, 'query'), refused, argv)
})

// ---- /mesh/cas/1

const messages: CasMessage[] = [
  { type: 'hello', v: 1, features: ['x'] },
  { type: 'have', id: 1, digests: [sha256('a'), sha256('b')] },
  { type: 'haveReply', id: 1, bits: Uint8Array.of(3) },
  { type: 'get', id: 2, items: [{ digest: sha256('a'), size: 10, offset: 5, length: 5 }] },
  { type: 'no', id: 2, items: [0], why: 'absent' },
  { type: 'cancel', id: 2 },
  { type: 'offer', id: 3, refs: [{ digest: sha256('a'), size: 10 }] },
  { type: 'offerReply', id: 3, ok: false, message: 'no room' },
  { type: 'ping', id: 0xffffffff },
  { type: 'pong', id: 0 },
]

test('cas-messages: messages survive encoding and decoding', () => {
  for (const message of messages)
    assert.deepEqual(decodeCasFrame(encodeCasMessage(message)), message)
})

test('cas-messages: data pieces round-trip and are decoded without copying', async () => {
  const anyPiece: fc.Arbitrary<DataPiece> = fc.record(
    {
      id: fc.nat(0xffffffff),
      item: fc.nat(GET_ITEMS_MAX - 1),
      offset: fc.nat(2 ** 43),
      isLast: fc.boolean(),
      bytes: fc.uint8Array({ maxLength: 40 }),
    },
    { noNullPrototype: true },
  )
  await fc.assert(
    fc.property(fc.array(anyPiece, { maxLength: 5 }), (pieces) => {
      const frame = encodeData(pieces)
      const decoded = decodeCasFrame(frame)
      assert(decoded?.type === 'data')
      assert.deepEqual(
        decoded.pieces.map((piece) => ({ ...piece, bytes: Uint8Array.from(piece.bytes) })),
        pieces,
      )
      for (const { bytes } of decoded.pieces) assert.equal(bytes.buffer, frame.buffer)
    }),
  )
  assert(DATA_BYTES_MAX < 2 ** 20)
})

test('cas-messages: truncated and empty frames are rejected, and unknown frame types ignored', () => {
  const data = encodeData([{ id: 1, item: 2, offset: 3, isLast: true, bytes: Buffer.from('abc') }])
  for (let length = 2; length < data.byteLength; length += 1)
    assert.throws(() => decodeCasFrame(data.subarray(0, length)), refused, `${length} bytes`)
  assert.throws(() => decodeCasFrame(new Uint8Array()), refused)
  assert.equal(decodeCasFrame(Uint8Array.of(200, 1, 2)), undefined)
  for (const message of messages) {
    const frame = encodeCasMessage(message)
    assert.throws(() => decodeCasFrame(frame.subarray(0, -1)), refused, message.type)
    assert.throws(() => decodeCasFrame(Buffer.concat([frame, frame])), refused, message.type)
  }
})

test('cas-messages: a batch request round-trips and is limited in size', () => {
  const digests = [sha256('a'), sha256('b')]
  assert.deepEqual(decodeBatchRequest(encodeBatchRequest(digests)), digests)
  assert.throws(() => decodeBatchRequest(encodeCbor([])), refused)
  assert.throws(
    () =>
      decodeBatchRequest(
        encodeCbor(Array.from({ length: GET_ITEMS_MAX + 1 }, () => new Uint8Array(32))),
      ),
    refused,
  )
})
