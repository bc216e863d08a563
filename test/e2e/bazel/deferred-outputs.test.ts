/** Large outputs stay on their workers, and a client that has not downloaded them survives their loss. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { globSync } from 'node:fs'
import { test } from 'node:test'
import { encode, set, type Message } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'
import {
  CAS,
  invocationHeaders,
  RemoteClient,
  type Executed,
} from '../../gateway/reapi/remote-client.ts'
import { openMesh, type Daemon } from '../meshes.ts'

/** More than a worker sends along with its response. */
const BYTES = 3_000_000
const filled = (letter: string): string => `head -c ${BYTES} /dev/zero | tr '\\0' ${letter} > o`

const outputOf = ({ result, message }: Executed): Message =>
  result.get(proto.ACTION_RESULT.outputFiles)[0]?.get(proto.OUTPUT_FILE.digest) ??
  assert.fail(message)
const has = ({ directory }: Daemon, digest: Message): boolean =>
  globSync(`${directory}/*/blob/*/${digest.get(proto.DIGEST.hash)}`).length > 0

test('reapi: outputs that only a worker has', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const startDev = (): Promise<Daemon> =>
    mesh.start({ name: 'dev', role: 'client', parents: [root] })
  const startWorker = (name: string, ...features: string[]): Promise<Daemon> =>
    mesh.start({
      name,
      role: 'worker',
      parents: [root],
      args: features.flatMap((feature) => ['--feature', feature]),
      isProcess: name === 'first',
    })
  const [first] = await Promise.all([startWorker('first', 'make'), startWorker('user', 'use')])
  let dev = await startDev()
  await mesh.desk(dev).untilReady('first', 'user')
  const connect = (): RemoteClient => {
    const opened = new RemoteClient(dev.file.http ?? '', invocationHeaders(randomUUID()))
    opened.readsOutputs = false
    t.after(() => opened[Symbol.asyncDispose]())
    return opened
  }
  let client = connect()
  const actionOf = async (pool: string, script: string, input?: Message): Promise<Uint8Array> => {
    const property = encode(
      set(proto.PLATFORM_PROPERTY.name, 'Pool'),
      set(proto.PLATFORM_PROPERTY.value, pool),
    )
    const file = encode(
      set(proto.FILE_NODE.name, 'in'),
      set(proto.FILE_NODE.digest, input?.encoded),
    )
    const action = [
      set(proto.ACTION.platform, encode(set(proto.PLATFORM.properties, [property]))),
      set(
        proto.ACTION.inputRootDigest,
        await client.put(encode(set(proto.DIRECTORY.files, [file]))),
      ),
    ]
    return client.action(script, { outputs: ['o'], action })
  }
  const run = async (...args: Parameters<typeof actionOf>): Promise<Executed> =>
    client.execute(await actionOf(...args))
  const make = async (script: string, input?: Message): Promise<Message> =>
    outputOf(await run('make', script, input))
  const use = (input: Message): Promise<Executed> => run('use', 'tail -c 3 in', input)
  const isMissing = async ({ encoded }: Message): Promise<boolean> => {
    const question = encode(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, [encoded]))
    return (await client.grpc.call(`${CAS}/FindMissingBlobs`, question)).messages[0]?.length !== 0
  }

  await t.test(
    'they reach the entry node only when a client reads them, also after its restart',
    async () => {
      const output = await make(filled('a'))
      await dev.stop()
      dev = await startDev()
      await mesh.desk(dev).untilReady('first', 'user')
      client = connect()
      assert.equal(await isMissing(output), false)
      assert.equal((await use(output)).stdout, 'aaa')
      assert.deepEqual([has(first, output), has(dev, output)], [true, false])
      assert.ok((await client.read(output)).equals(Buffer.alloc(BYTES, 'a')))
    },
  )

  const chained = await make('tr b c < in > o', await make('cp in o', await make(filled('b'))))
  const read = await make(filled('d'))
  const random = `head -c ${BYTES} /dev/urandom > o`
  const [unique, cached] = [await make(random), await make(`${random} # cached`)]
  assert.deepEqual(
    [chained, read, unique, cached].filter((one) => has(dev, one)),
    [],
  )
  const late = await actionOf('late', 'tail -c 3 in', await make(filled('e')))
  const queued = await client.begin(late)
  await first.kill()
  await startWorker('second', 'make', 'late')

  await t.test('a lost input is built again, with its own lost inputs', async () => {
    const { stdout, message } = await use(chained)
    assert.equal(stdout, 'ccc', message)
  })
  await t.test('a lost file is built again for a reader', async () => {
    assert.ok((await client.read(read)).equals(Buffer.alloc(BYTES, 'd')))
  })
  await t.test('a file that comes out differently is reported as missing', async () => {
    const { status, message } = await use(unique)
    assert.deepEqual([status, message], [STATUS.failedPrecondition, 'the action lacks 1 blob'])
    assert.equal(await isMissing(unique), true)
  })
  await t.test('a result whose file is lost is no cache hit', async () => {
    const again = await run('make', `${random} # cached`)
    assert.deepEqual([again.isCached, (await client.read(outputOf(again))).length], [false, BYTES])
  })
  await t.test(
    'an action whose input is lost while it waits succeeds when the client retries',
    async () => {
      const { status, message } = await client.wait(queued.name)
      assert.equal(status, STATUS.unavailable, message)
      assert.equal((await client.execute(late)).stdout, 'eee')
    },
  )
})
