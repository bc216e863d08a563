/** Fuzzes the decoders of messages and stored data. */
import assert from 'node:assert/strict'
import type { z } from 'zod'
import { LogRequest } from '../../../src/wire/logs/log-messages.ts'
import { checkGraph } from '../../../src/scheduler/state/check-request.ts'
import { mintToken, verifyAccessToken } from '../../../src/wire/trust/access-token.ts'
import { decodeAction, encodeAction } from '../../../src/wire/jobs/action.ts'
import { BlobAnnouncementAck, BlobAnnouncement } from '../../../src/wire/core/announcement.ts'
import {
  decodeBatchRequest,
  decodeCasFrame,
  encodeBatchRequest,
  encodeCasMessage,
  encodeData,
} from '../../../src/wire/blobs/cas-messages.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import {
  CHUNK_BYTES_MIN,
  decodeChunkList,
  encodeChunkList,
} from '../../../src/wire/blobs/chunk-list.ts'
import { GraphWire } from '../../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import {
  encodeLogPosition,
  encodeLogRecord,
  LogDecoder,
} from '../../../src/wire/logs/log-record.ts'
import { isSelfSigned, PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import {
  countersignResult,
  decodeSignedResult,
  encodeSignedResult,
  verifySignedResult,
  signResult,
} from '../../../src/wire/jobs/result.ts'
import { SIGNATURE_BYTES } from '../../../src/wire/core/signature.ts'
import { decodeTree, encodeTree } from '../../../src/wire/core/tree.ts'
import {
  ApiResponse,
  NodeRpcCall,
  BlobHolders,
  CheckEntriesResponse,
  CallStatus,
  BlobLocations,
  CachedResultsResponse,
  WorkMessage,
} from '../../../src/wire/work/work-messages.ts'
import { ACTION, BUILDER, OWNER, RESULT, TREE } from '../../wire/samples.ts'
import { CALLS, CAS_MESSAGES, FACTS, MESSAGES, RECORD, REQUEST } from '../samples.ts'
import { BYTES, cbor, type Decoder } from '../target.ts'

const digest = sha256('blob')
const TOKEN = mintToken(
  { holder: BUILDER.peerId, certificate: digest, roles: ['worker'] },
  1_700_000_000_000,
  OWNER,
)
const signed = countersignResult(signResult(RESULT, BUILDER), OWNER)

/** Returns a target for one schema. Every decoded value must be encodable again, since nodes forward messages. */
function message<T>(name: string, schema: z.ZodType<T>, samples: readonly T[]): Decoder {
  return {
    name,
    form: cbor(),
    samples: samples.map((sample) => encodeObject(schema, sample)),
    run: (bytes) => encodeObject(schema, decodeObject(schema, bytes, name)),
  }
}

export const WIRE: readonly Decoder[] = [
  message('work-message', WorkMessage, MESSAGES),
  message('call', NodeRpcCall, CALLS),
  message('answer-located', BlobLocations, [
    {
      peers: [RECORD],
      providers: [[digest, [0]]],
      swarm: [[digest, [0]]],
      stores: [0],
      watching: [digest],
    },
  ]),
  message('answer-results', CachedResultsResponse, [{ results: [signed] }]),
  message('answer-done', CallStatus, [{ ok: true, bytes: 1, message: 'done' }]),
  message('answer-holders', BlobHolders, [{ holders: [[digest, [BUILDER.peerId]]] }]),
  message('answer-checked', CheckEntriesResponse, [{ held: [digest] }]),
  message('answer-api', ApiResponse, [{ status: 200, body: '{}' }]),
  message('announcement', BlobAnnouncement, [
    { from: { digest, count: 1 }, added: [digest], gone: [digest], to: { digest, count: 2 } },
    { from: null, added: [], gone: [], to: { digest, count: 0 } },
  ]),
  message('announced', BlobAnnouncementAck, [{ held: { digest, count: 1 } }, { held: null }]),
  message('fact', JournalRecord, FACTS),
  {
    name: 'peer-record',
    form: cbor(),
    samples: [encodeObject(PeerRecord, RECORD)],
    run: (bytes) => isSelfSigned(decodeObject(PeerRecord, bytes, 'peer record')),
  },
  {
    name: 'cas-frame',
    form: cbor({ headBytes: 1 }),
    samples: CAS_MESSAGES.map(encodeCasMessage),
    run(bytes) {
      const frame = decodeCasFrame(bytes)
      if (frame === undefined || frame.type === 'data' || frame.type === 'packedData') return
      encodeCasMessage(frame)
    },
  },
  {
    name: 'cas-data',
    form: BYTES,
    samples: [
      encodeData([
        { id: 1, item: 2, offset: 3, isLast: true, bytes: Buffer.from('abc') },
        { id: 1, item: 3, offset: 2 ** 43, isLast: false, bytes: new Uint8Array() },
      ]),
    ],
    run(bytes) {
      const frame = decodeCasFrame(bytes)
      if (frame?.type !== 'data') return
      const given = frame.pieces.reduce((sum, piece) => sum + piece.bytes.byteLength, 0)
      assert(given < bytes.byteLength, 'more bytes came out than went in')
    },
  },
  {
    name: 'batch-request',
    form: cbor(),
    samples: [encodeBatchRequest([digest, sha256('b')])],
    run: (bytes) => encodeBatchRequest(decodeBatchRequest(bytes)),
  },
  {
    name: 'tree',
    form: cbor(),
    samples: [encodeTree(TREE), encodeTree([])],
    run: decodeTree,
  },
  { name: 'action', form: cbor(), samples: [encodeAction(ACTION)], run: decodeAction },
  {
    name: 'signed-result',
    form: cbor(),
    samples: [signed, signResult(RESULT, BUILDER)].map(encodeSignedResult),
    run(bytes) {
      const opened = verifySignedResult(decodeSignedResult(bytes), { countersigned: false })
      assert.deepEqual(opened, RESULT, 'nobody signed that')
    },
  },
  {
    name: 'chunk-list',
    form: cbor(),
    samples: [
      encodeChunkList({
        digest,
        size: CHUNK_BYTES_MIN + 1,
        chunks: [
          { digest, offset: 0, length: CHUNK_BYTES_MIN },
          { digest, offset: CHUNK_BYTES_MIN, length: 1 },
        ],
      }),
    ],
    run: decodeChunkList,
  },
  {
    name: 'access-token',
    form: cbor({ tailBytes: SIGNATURE_BYTES }),
    samples: [Buffer.from(TOKEN, 'base64url')],
    run(bytes) {
      const token = Buffer.from(bytes).toString('base64url')
      verifyAccessToken(token)
      assert.equal(token, TOKEN, 'nobody signed that')
    },
  },
  {
    name: 'access-token-text',
    form: BYTES,
    samples: [Buffer.from(TOKEN)],
    run: (bytes) => verifyAccessToken(Buffer.from(bytes).toString('latin1')),
  },
  {
    name: 'log-record',
    form: BYTES,
    samples: [
      Buffer.concat([
        encodeLogRecord({ stream: 'stdout', atMs: 1, bytes: Buffer.from('one\n') }),
        encodeLogPosition(13),
        encodeLogRecord({ stream: 'mesh', atMs: 2 ** 32, bytes: new Uint8Array() }),
      ]),
    ],
    run(bytes) {
      const decoder = new LogDecoder()
      let given = 0
      // In two pieces, cut where the bytes themselves say.
      const cut = (bytes[0] ?? 0) + (bytes.at(-1) ?? 0)
      for (const piece of [bytes.subarray(0, cut), bytes.subarray(cut)])
        for (const record of decoder.push(piece)) given += record.bytes.byteLength
      assert(given + decoder.pendingBytes <= bytes.byteLength, 'more bytes came out than went in')
    },
  },
  message('log-request', LogRequest, [
    {
      v: 1,
      attempt: RESULT.attempt,
      peerId: BUILDER.peerId,
      offsetBytes: 3,
      follow: true,
      view: { streams: ['stdout'], sinceMs: 1, grep: '^x', ignoreCase: true, tail: 3 },
      ticket: 'abc',
    },
  ]),
  {
    name: 'graph',
    form: cbor(),
    samples: [encodeObject(GraphWire, REQUEST.graph)],
    run: (bytes) => checkGraph(decodeObject(GraphWire, bytes, 'graph')),
  },
]
