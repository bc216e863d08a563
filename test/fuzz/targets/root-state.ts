/** The state of a root as it comes from a backup or from etcd. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http2'
import { Readable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { gunzipSync, gzipSync } from 'node:zlib'
import { freePort } from '../../../scripts/free-port.ts'
import { MeshError } from '../../../src/base/errors.ts'
import * as pb from '../../../src/gateway/grpc/protobuf.ts'
import { EtcdClient } from '../../../src/node/roots/etcd-client.ts'
import { EtcdKeyspace } from '../../../src/node/roots/etcd-space.ts'
import { encodeBackup, readBackup } from '../../../src/node/state/backup-file.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { mutated } from '../mutate.ts'
import { BYTES, type Started, type Target } from '../target.ts'
import * as proto from '../../../src/node/roots/etcd-fields.ts'

const BACKUP = await buffer(
  encodeBackup(
    { root: 'root', program: '1', at: new Date(0).toISOString() },
    {
      files: new Map(['key', 'authority'].map((name) => [name, Buffer.alloc(32)])),
      members: new Map([['m1', Buffer.from('member')]]),
      facts: [Buffer.from('one'), Buffer.from('two')],
    },
  ),
)
const LINE_BYTES = BACKUP.indexOf('\n') + 1
const RECORDS = gunzipSync(BACKUP.subarray(LINE_BYTES))

/** Reads a backup in two pieces, and returns the records of a new backup of its contents. */
async function rewritten(file: Uint8Array): Promise<Buffer> {
  const cut = file.byteLength % 32
  const { head, snapshot } = await readBackup(
    Readable.from([file.subarray(0, cut), file.subarray(cut)]),
  )
  return gunzipSync((await buffer(encodeBackup(head, snapshot))).subarray(LINE_BYTES))
}

function kindsIn(records: Buffer): number[] {
  const kinds: number[] = []
  for (
    let at = 0;
    at < records.byteLength;
    at += 7 + records.readUInt16BE(at + 1) + records.readUInt32BE(at + 3)
  )
    if (kinds.at(-1) !== records.readUInt8(at)) kinds.push(records.readUInt8(at))
  return kinds
}

function framed(message: Uint8Array): Buffer {
  const frame = Buffer.concat([Buffer.alloc(5), message])
  frame.writeUInt32BE(message.byteLength, 1)
  return frame
}

/** The real client reads from a server that repeats one damaged answer. */
async function startEtcdClient(): Promise<Started> {
  let answer = framed(new Uint8Array())
  let requests: Buffer[] = []
  const server = createServer((request, response) => {
    void buffer(request).then((bytes) => {
      response.addTrailers({ 'grpc-status': requests.push(bytes) > 3 ? '13' : '0' })
      return response.end(answer)
    })
  })
  const port = await freePort()
  await once(server.listen(port, '127.0.0.1'), 'listening')
  const client = new EtcdClient(new ManualClock(), [`http://127.0.0.1:${port}`], {})
  const random = { bytes: (count: number) => new Uint8Array(count) }
  const keyspace = new EtcdKeyspace({ client, random }, { prefix: '/m', seed: new Uint8Array(32) })
  await keyspace.write(
    [],
    ['a', 'b'].map((key) => ({ put: key, value: Buffer.from(key) })),
    1,
  )
  const rows = new pb.Message(Buffer.concat(requests).subarray(5))
    .get(proto.TXN_REQUEST.success)
    .map((change) => {
      const put = new pb.Message(change.get(pb.bytes(2)))
      return pb.encode(
        pb.set(proto.KEY_VALUE.key, put.get(proto.PUT_REQUEST.key)),
        pb.set(proto.KEY_VALUE.createRevision, 5),
        pb.set(proto.KEY_VALUE.value, put.get(proto.PUT_REQUEST.value)),
      )
    })
  const header = pb.set(pb.bytes(1), pb.encode(pb.set(pb.int(1), 2 ** 50), pb.set(pb.int(3), 9)))
  const whole = pb.encode(header, pb.set(proto.RANGE_RESPONSE.kvs, rows))
  const samples = [
    whole,
    pb.encode(header),
    Buffer.concat([whole, pb.encode(pb.set(proto.RANGE_RESPONSE.more, true))]),
  ]
  return {
    async play(dice) {
      const isCut = dice.chance(0.3)
      answer = isCut
        ? framed(whole).subarray(0, dice.between(0, whole.byteLength))
        : framed(mutated(dice, samples, BYTES))
      requests = []
      try {
        const read = await keyspace.read('', { limitMs: 1 })
        assert(!isCut, 'a part of an answer was taken for all rows')
        for (const { key, value } of read.rows) assert.equal(String(value), key)
      } catch (error) {
        if (!(error instanceof MeshError) || answer.equals(framed(whole))) throw error
      }
      assert(requests.length <= 2, 'the client asks for the same page again and again')
    },
    async [Symbol.asyncDispose]() {
      client[Symbol.dispose]()
      await server[Symbol.asyncDispose]()
    },
  }
}

export const ROOT_STATE: readonly Target[] = [
  {
    name: 'backup-file',
    form: BYTES,
    samples: [BACKUP],
    run: async (bytes) => assert((await rewritten(bytes)).equals(RECORDS), 'damage went unnoticed'),
  },
  {
    name: 'backup',
    form: BYTES,
    samples: [RECORDS],
    async run(bytes) {
      const again = await rewritten(
        Buffer.concat([BACKUP.subarray(0, LINE_BYTES), gzipSync(bytes)]),
      )
      assert.deepEqual(kindsIn(again), kindsIn(Buffer.from(bytes)))
    },
    testIterations: 200,
  },
  { name: 'etcd-client', start: startEtcdClient, testIterations: 200 },
]
