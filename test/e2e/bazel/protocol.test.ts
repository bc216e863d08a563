/** Each field of the Remote Execution API is honoured or refused by name. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test, type TestContext } from 'node:test'
import { bytes, encode, int, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import * as m from '../../../src/gateway/reapi/messages.ts'
import { refOfBytes } from '../../../src/wire/core/digest.ts'
import {
  checkActions,
  checkLargeActions,
  checkOutputsAboveWorkingDirectory,
  SMALL_LOGS,
  timeoutOf,
} from '../../gateway/reapi/action-cases.ts'
import { framed } from '../../gateway/reapi/grpc-client.ts'
import { CAS, RemoteClient } from '../../gateway/reapi/remote-client.ts'
import { openMesh, until, type Daemon, type Mesh } from '../meshes.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const options = { skip: lacksSandbox() }
const RANDOM = 'cat /proc/sys/kernel/random/uuid > o'
const BLAKE3 = 9

const clientOf = ({ file }: Daemon): RemoteClient => new RemoteClient(file.http ?? '')

async function start(t: TestContext): Promise<{ mesh: Mesh; root: Daemon; client: RemoteClient }> {
  const mesh = await openMesh(t)
  t.after(() => mesh[Symbol.asyncDispose]())
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const [dev] = await Promise.all([
    mesh.start({ name: 'dev', role: 'client', parents: [root] }),
    mesh.start({ name: 'worker', role: 'worker', parents: [root], args: SMALL_LOGS }),
  ])
  await mesh.desk(dev).untilReady('worker')
  const client = clientOf(dev)
  t.after(() => client[Symbol.asyncDispose]())
  return { mesh, root, client }
}

test('reapi: salt, timeout and skip_cache_lookup affect cache hits', options, async (t) => {
  const { root, client } = await start(t)
  const action = await client.action(RANDOM, { outputs: ['o'] })
  const first = await client.execute(action)
  await using other = clientOf(root)
  await other.action(RANDOM, { outputs: ['o'] })
  const again = await other.execute(action)
  assert.deepEqual([again.isCached, again.outputs], [true, first.outputs])

  const second = await client.execute(action, set(proto.EXECUTE_REQUEST.skipCacheLookup, true))
  assert.notDeepEqual(second.outputs, first.outputs)
  assert.deepEqual(await client.cached(action), second.outputs)
  assert.deepEqual((await client.execute(action)).outputs, second.outputs)
  await until('the other node to drop the old result', async () =>
    (await other.cached(action)) === undefined ? true : undefined,
  )
  assert.deepEqual((await other.execute(action)).outputs, second.outputs)

  for (const field of [set(bytes(9), Buffer.from('salt')), timeoutOf(60), timeoutOf(61)])
    assert.equal((await client.run(RANDOM, { outputs: ['o'], action: [field] })).isCached, false)
  const uncached = await client.action(RANDOM, {
    outputs: ['o'],
    action: [set(proto.ACTION.doNotCache, true)],
  })
  await client.execute(uncached, set(proto.EXECUTE_REQUEST.skipCacheLookup, true))
  assert.equal(await client.cached(uncached), undefined)
  assert.equal((await client.execute(uncached)).isCached, false)
})

test('reapi: actions on one mesh', options, async (t) => {
  const { client } = await start(t)

  await t.test(
    'reapi: an action gets regular files, runs once, and returns its outputs even on failure',
    async () => {
      await checkActions(client)
      await checkLargeActions(client)
      await checkOutputsAboveWorkingDirectory(client)
      const reported = await client.run(
        'trap "/bin/echo report > o; exit 0" TERM; sleep 100 & wait',
        { outputs: ['o'], action: [timeoutOf(2)] },
      )
      assert.deepEqual(
        [reported.status, reported.outputs],
        [STATUS.deadlineExceeded, { o: 'report\n' }],
      )
      const large = await client.run('head -c 50000000 /dev/zero > o; exit 1', { outputs: ['o'] })
      assert.equal(large.outputs['o']?.length, 50_000_000, large.message)
    },
  )

  await t.test(
    'reapi: request fields such as digest_function are either honoured or rejected with an error that names them',
    async () => {
      const refusal = ({ status, message }: { status: number; message: string }): string =>
        status === STATUS.invalidArgument ? message : `status ${status}`
      const action = await client.action('true')
      assert.match(
        refusal(await client.execute(action, set(int(9), BLAKE3))),
        /digest_function is BLAKE3/,
      )
      for (const [method, field] of [
        [`${CAS}/FindMissingBlobs`, 3],
        [`${CAS}/BatchUpdateBlobs`, 5],
        [`${CAS}/BatchReadBlobs`, 4],
        [`${CAS}/GetTree`, 5],
        [`/${m.REAPI_PACKAGE}.ActionCache/GetActionResult`, 6],
        [`/${m.REAPI_PACKAGE}.ActionCache/UpdateActionResult`, 5],
        ['/build.bazel.remote.asset.v1.Fetch/FetchBlob', 6],
      ] as const)
        assert.match(
          (await client.grpc.call(method, encode(set(int(field), BLAKE3)))).text,
          /digest_function is BLAKE3/,
          method,
        )
      const properties = [set(proto.COMMAND.outputNodeProperties, ['mtime'])]
      assert.match(
        refusal(await client.run('true', { command: properties })),
        /output_node_properties has mtime/,
      )
      const mode = encode(
        set(proto.NODE_PROPERTIES.unixMode, encode(set(proto.UINT32_VALUE.value, 0o600))),
      )
      const file = encode(
        set(proto.FILE_NODE.name, 'key'),
        set(proto.FILE_NODE.nodeProperties, mode),
      )
      const root = set(
        proto.ACTION.inputRootDigest,
        await client.put(encode(set(proto.DIRECTORY.files, [file]))),
      )
      assert.match(
        refusal(await client.run('true', { action: [root] })),
        /node_properties of key has unix_mode/,
      )

      const { result } = await client.run('mkdir -p d/a d/b; touch d/a/1 d/b/2', {
        outputs: ['d'],
        command: [
          set(
            proto.COMMAND.outputDirectoryFormat,
            proto.COMMAND_OUTPUT_DIRECTORY_FORMAT.directoryOnly,
          ),
        ],
      })
      const top = result
        .get(proto.ACTION_RESULT.outputDirectories)[0]
        ?.get(proto.OUTPUT_DIRECTORY.rootDirectoryDigest)
      const pages = async (
        digest: Uint8Array | undefined,
        token: string,
      ): Promise<[number, string][]> => {
        const request = encode(
          set(proto.GET_TREE_REQUEST.rootDigest, digest),
          set(proto.GET_TREE_REQUEST.pageSize, 2),
          set(proto.GET_TREE_REQUEST.pageToken, token),
        )
        const { messages } = await client.grpc.call(`${CAS}/GetTree`, request)
        return messages
          .map((page) => new Message(page))
          .map((page) => [
            page.get(proto.GET_TREE_RESPONSE.directories).length,
            page.get(proto.GET_TREE_RESPONSE.nextPageToken),
          ])
      }
      assert.deepEqual(await pages(top?.encoded, ''), [
        [2, '2'],
        [1, ''],
      ])
      assert.deepEqual(await pages(top?.encoded, '2'), [[1, '']])
      const absent = encode(
        set(proto.DIRECTORY_NODE.name, 'x'),
        set(proto.DIRECTORY_NODE.digest, m.digestMessage(refOfBytes(Buffer.from('absent')))),
      )
      assert.deepEqual(
        await pages(await client.put(encode(set(proto.DIRECTORY.directories, [absent]))), ''),
        [[1, '']],
      )

      // The stream of an upload that is refused at its first message is read to its end.
      const stream = client.grpc.session.request({
        ':method': 'POST',
        ':path': '/google.bytestream.ByteStream/Write',
      })
      const piece = framed(
        encode(
          set(proto.WRITE_REQUEST.resourceName, 'nonsense'),
          set(proto.WRITE_REQUEST.data, Buffer.alloc(1024 * 1024)),
        ),
      )
      stream.end(Buffer.concat(Array.from({ length: 8 }, () => piece))).resume()
      const [[headers]] = await Promise.all([once(stream, 'response'), once(stream, 'close')])
      assert.equal(Number(headers['grpc-status']), STATUS.invalidArgument)
    },
  )
})
