/**
 * Protobuf, the framing of gRPC, and the Remote Execution API of a node without workers. Each call has to end with a status
 * that a client can read, and never with INTERNAL. No sample has a URL or an image, so the node contacts nobody.
 */
import assert from 'node:assert/strict'
import { constants, type ClientHttp2Session, type IncomingHttpHeaders } from 'node:http2'
import { zstdCompressSync } from 'node:zlib'
import { encode, Message, set, type FieldWriter } from '../../../src/gateway/grpc/protobuf.ts'
import type { Method } from '../../../src/gateway/grpc/server.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { platformRequirements } from '../../../src/gateway/reapi/platform.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { order } from '../../e2e/caches/cache-client.ts'
import { framed, openClient } from '../../gateway/reapi/grpc-client.ts'
import { CAS, invocationHeaders, RemoteClient } from '../../gateway/reapi/remote-client.ts'
import type { Dice } from '../../sim/dice.ts'
import { mutateProtobuf } from '../mutate-protobuf.ts'
import { mutated } from '../mutate.ts'
import { BYTES, type Started, type Target } from '../target.ts'
import { Node } from './daemon.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

/** Libraries of gRPC refuse larger trailers by default. */
const TRAILER_CHARS_MAX = 8_000
const STREAM = '/google.bytestream.ByteStream'
const EXECUTE = `/${m.REAPI_PACKAGE}.Execution/Execute`

const pair = (name: string, value: string): Uint8Array =>
  encode(set(proto.PLATFORM_PROPERTY.name, name), set(proto.PLATFORM_PROPERTY.value, value))
const PLATFORM = encode(
  set(proto.PLATFORM.properties, [
    pair('cpus', '2'),
    pair('memory', '1GB'),
    pair('ISA', 'x86-64'),
    pair('features', 'a,b'),
  ]),
)

/** Sends the pieces as the body of a call. An action would wait for a worker, so it is cancelled once it is accepted. */
async function call(
  session: ClientHttp2Session,
  path: string,
  pieces: readonly Uint8Array[],
  headers: Readonly<Record<string, string>> = {},
): Promise<{ status: number; body: Buffer }> {
  const stream = session.request({
    ':method': 'POST',
    ':path': path,
    'content-type': 'application/grpc',
    ...headers,
  })
  const head: IncomingHttpHeaders = {}
  const body: Buffer[] = []
  for (const event of ['response', 'trailers'])
    stream.on(event, (more: IncomingHttpHeaders) => Object.assign(head, more))
  stream.on('data', (piece: Buffer) => {
    body.push(piece)
    if (path !== EXECUTE) return
    head['grpc-status'] ??= '0'
    stream.close(constants.NGHTTP2_CANCEL)
  })
  const closed = new Promise((resolve) => void stream.on('error', resolve).on('close', resolve))
  for (const piece of pieces)
    await Promise.race([closed, new Promise((resolve) => void stream.write(piece, resolve))])
  stream.end()
  await closed
  const [status, text] = [Number(head['grpc-status']), String(head['grpc-message'])]
  assert(status >= 0, `no status: ${path}`)
  assert(status !== STATUS.internal, `${decodeURIComponent(text).slice(0, 300)}: ${path}`)
  assert(text.length <= TRAILER_CHARS_MAX, `a long message: ${path}`)
  return { status, body: Buffer.concat(body) }
}

/** The length of the whole, uncompressed messages at the beginning. */
function framedLength(bytes: Buffer): number {
  for (let at = 0; ;) {
    if (at + 5 > bytes.byteLength || bytes[at] !== 0) return at
    const end = at + 5 + bytes.readUInt32BE(at + 1)
    if (end > bytes.byteLength) return at
    at = end
  }
}

async function startEcho(): Promise<Started> {
  const client = await openClient(new Map<string, Method>([['/echo', ({ messages }) => messages]]))
  const sample = Buffer.concat([PLATFORM, encode(), Buffer.from('x'), encode()].map(framed))
  return {
    async play(dice) {
      const bytes = Buffer.from(mutated(dice, [sample], BYTES).subarray(0, 40_000))
      const cuts = [0, dice.between(1, 9), dice.between(10, 99)]
      const { status, body } = await call(
        client.session,
        '/echo',
        cuts.map((cut, at) => bytes.subarray(cut, cuts[at + 1])),
      )
      assert(body.equals(bytes.subarray(0, framedLength(bytes))), 'other messages came back')
      assert.equal(status === STATUS.ok, body.byteLength === bytes.byteLength)
    },
    [Symbol.asyncDispose]: () => client[Symbol.asyncDispose](),
  }
}

type Request = readonly [path: string, ...messages: Uint8Array[]]

/** Valid calls. `stored` gets each message that a call names by digest, and returns that `Digest`. */
function requestsFor(data: Buffer, stored: (bytes: Uint8Array) => Uint8Array): Request[] {
  const file = stored(Buffer.from('input'))
  const named = (name: string, ...more: readonly FieldWriter[]): Uint8Array =>
    encode(set(proto.FILE_NODE.name, name), ...more)
  const inner = encode(set(proto.DIRECTORY.files, [named('f', set(proto.FILE_NODE.digest, file))]))
  const root = stored(
    encode(
      set(proto.DIRECTORY.directories, [
        named('d', set(proto.DIRECTORY_NODE.digest, stored(inner))),
      ]),
      set(proto.DIRECTORY.symlinks, [named('l', set(proto.SYMLINK_NODE.target, 'd/f'))]),
    ),
  )
  const command = stored(
    encode(
      set(proto.COMMAND.arguments, ['true', 'x']),
      set(proto.COMMAND.environmentVariables, [pair('A', 'b')]),
      set(proto.COMMAND.workingDirectory, 'd'),
      set(proto.COMMAND.outputPaths, ['o/p', 'q']),
    ),
  )
  const action = stored(
    encode(
      set(proto.ACTION.commandDigest, command),
      set(proto.ACTION.inputRootDigest, root),
      set(
        proto.ACTION.timeout,
        encode(set(proto.DURATION.seconds, 9), set(proto.DURATION.nanos, 1)),
      ),
      set(proto.ACTION.platform, PLATFORM),
    ),
  )
  const tree = stored(encode(set(proto.TREE.root, inner)))
  const result = encode(
    set(proto.ACTION_RESULT.outputFiles, [named('o', set(proto.OUTPUT_FILE.digest, file))]),
    set(proto.ACTION_RESULT.outputDirectories, [
      named('q', set(proto.OUTPUT_DIRECTORY.treeDigest, tree)),
    ]),
  )
  const inCache = (...fields: readonly FieldWriter[]): Uint8Array =>
    encode(set(m.INSTANCE_NAME_FIELD, 'main'), ...fields)
  const name = `${sha256(data)}/${data.byteLength}`
  const upload = (kind: string, bytes: Buffer): Request => [
    `${STREAM}/Write`,
    encode(
      set(proto.WRITE_REQUEST.resourceName, `uploads/u/${kind}/${name}`),
      set(proto.WRITE_REQUEST.data, bytes.subarray(0, 4)),
    ),
    encode(
      set(proto.WRITE_REQUEST.writeOffset, 4),
      set(proto.WRITE_REQUEST.data, bytes.subarray(4)),
      set(proto.WRITE_REQUEST.finishWrite, true),
    ),
  ]
  const one = encode(
    set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest, m.digestMessage(refOfBytes(data))),
    set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data, data),
  )
  const priority = set(
    proto.EXECUTE_REQUEST.executionPolicy,
    encode(set(proto.EXECUTION_POLICY.priority, 1)),
  )
  return [
    [EXECUTE, encode(set(proto.EXECUTE_REQUEST.actionDigest, action))],
    [EXECUTE, inCache(set(proto.EXECUTE_REQUEST.actionDigest, action), priority)],
    [
      `/${m.REAPI_PACKAGE}.ActionCache/UpdateActionResult`,
      inCache(
        set(proto.UPDATE_ACTION_RESULT_REQUEST.actionDigest, action),
        set(proto.UPDATE_ACTION_RESULT_REQUEST.actionResult, result),
      ),
    ],
    [
      `/${m.REAPI_PACKAGE}.ActionCache/GetActionResult`,
      inCache(set(proto.GET_ACTION_RESULT_REQUEST.actionDigest, action)),
    ],
    [
      `${CAS}/FindMissingBlobs`,
      inCache(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, [file, root])),
    ],
    [`${CAS}/BatchReadBlobs`, inCache(set(proto.BATCH_READ_BLOBS_REQUEST.digests, [file, root]))],
    [
      `${CAS}/GetTree`,
      inCache(
        set(proto.GET_TREE_REQUEST.rootDigest, root),
        set(proto.GET_TREE_REQUEST.pageToken, '1'),
      ),
    ],
    upload('compressed-blobs/zstd', zstdCompressSync(data)),
    upload('blobs', data),
    [`${CAS}/BatchUpdateBlobs`, inCache(set(proto.BATCH_UPDATE_BLOBS_REQUEST.requests, [one]))],
    [
      `${STREAM}/QueryWriteStatus`,
      encode(set(proto.QUERY_WRITE_STATUS_REQUEST.resourceName, `uploads/u/blobs/${name}`)),
    ],
    [
      `${STREAM}/Read`,
      encode(
        set(proto.READ_REQUEST.resourceName, `blobs/${sha256('input')}/5`),
        set(proto.READ_REQUEST.readOffset, 1),
        set(proto.READ_REQUEST.readLimit, 2),
      ),
    ],
  ]
}

async function startApi(): Promise<Started> {
  await using stack = new AsyncDisposableStack()
  const node = stack.use(await Node.start())
  await order({ file: node.daemon.ready }, 'caches/main', {})
  const client = stack.use(new RemoteClient(node.daemon.ready.http))
  const { session } = client.grpc
  const prepare = async (
    data: string,
    change: (bytes: Uint8Array) => Uint8Array,
  ): Promise<Request[]> => {
    const blobs: Uint8Array[] = []
    const requests = requestsFor(Buffer.from(data), (sample) => {
      const bytes = change(sample)
      blobs.push(bytes)
      return m.digestMessage(refOfBytes(bytes))
    })
    await Promise.all(blobs.map((bytes) => client.put(bytes)))
    return requests
  }
  for (const [path, ...messages] of await prepare('a sample', (bytes) => bytes))
    assert.equal((await call(session, path, messages.map(framed))).status, STATUS.ok, path)
  const [header, metadata] = Object.entries(invocationHeaders('fuzz'))[0] ?? assert.fail()
  const opened = stack.move()
  return {
    async play(dice: Dice) {
      const changed = (chance: number, bytes: Uint8Array): Uint8Array =>
        dice.chance(chance) ? mutateProtobuf(dice, bytes) : bytes
      const [path, ...messages] = dice.pick(
        await prepare(`data ${dice.fraction()}`, (bytes) => changed(0.2, bytes)),
      )
      const told = changed(0.2, Buffer.from(metadata, 'base64')).subarray(0, 4_000)
      const body = messages.map((bytes) => framed(changed(path === EXECUTE ? 0.2 : 0.7, bytes)))
      await call(session, path, body, { [header]: Buffer.from(told).toString('base64') })
      node.check()
    },
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  }
}

export const GRPC: readonly Target[] = [
  {
    name: 'protobuf',
    form: BYTES,
    samples: [PLATFORM],
    run: (bytes) => platformRequirements(new Message(bytes), 'x86_64-linux'),
  },
  { name: 'grpc-frames', start: startEcho, testIterations: 40 },
  { name: 'grpc-calls', start: startApi, isStore: true, testIterations: 60 },
]
