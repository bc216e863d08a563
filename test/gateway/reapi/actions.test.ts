/** Conversion of Remote Execution API actions to derivations, and cancellation of abandoned actions. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { encode, Message, set, type FieldWriter } from '../../../src/gateway/grpc/protobuf.ts'
import { GrpcError, STATUS } from '../../../src/gateway/grpc/status.ts'
import type { GatewayRequestApi } from '../../../src/gateway/requests.ts'
import { ActionResultBuilder } from '../../../src/gateway/reapi/action-result.ts'
import { INPUT_ROOT_PATH } from '../../../src/gateway/reapi/action-script.ts'
import { derivationOf } from '../../../src/gateway/reapi/action-derivation.ts'
import { ExecutionService } from '../../../src/gateway/reapi/execution.ts'
import { InvocationTracker } from '../../../src/gateway/reapi/invocations.ts'
import { InputRootConverter, MissingBlobsError } from '../../../src/gateway/reapi/input-roots.ts'
import { REAPI_PACKAGE, digestMessage } from '../../../src/gateway/reapi/messages.ts'
import { describeExceededLimit } from '../../../src/worker/executor/limit-failure.ts'
import type { Clock } from '../../../src/base/clock.ts'
import type { Failure } from '../../../src/wire/api/api.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { EMPTY_DIGEST, refOfBytes } from '../../../src/wire/core/digest.ts'
import type { Entry, TreeEntry } from '../../../src/wire/core/tree.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import type { BlobStore } from '../../../src/store/blob-store.ts'
import { openStore } from './real-store.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

class Client {
  readonly store: BlobStore
  readonly roots: InputRootConverter

  constructor({ store }: { readonly store: BlobStore }) {
    this.store = store
    this.roots = new InputRootConverter(store)
  }

  async put(bytes: Uint8Array): Promise<Uint8Array> {
    await this.store.put(bytes)
    return digestMessage(refOfBytes(bytes))
  }

  async file(name: string, text: string): Promise<Uint8Array> {
    const digest = await this.put(Buffer.from(text))
    return encode(set(proto.FILE_NODE.name, name), set(proto.FILE_NODE.digest, digest))
  }

  async directory(name: string, ...pairs: readonly FieldWriter[]): Promise<Uint8Array> {
    const digest = await this.put(encode(...pairs))
    return encode(set(proto.DIRECTORY_NODE.name, name), set(proto.DIRECTORY_NODE.digest, digest))
  }

  /** Lists a tree recursively, with the targets of symlinks. */
  async tree(entry: Entry, path = '.'): Promise<string[]> {
    if (entry.kind === 'symlink') return [`${path} -> ${entry.target}`]
    if (entry.kind === 'file') return [path]
    const listing = await this.roots.listing(entry)
    const below = await Promise.all(
      listing.map(({ name, entry: child }) => this.tree(child, `${path}/${name}`)),
    )
    return [`${path}/`, ...below.flat()]
  }
}

/** Returns an `ExecutionService` with stubbed dependencies. */
function executionsOf({ store }: Client, clock: Clock = new ManualClock()): ExecutionService {
  return new ExecutionService({
    clock,
    random: systemRandom(),
    store,
    system: 'x86_64-linux',
    obtain: () => Promise.resolve(false),
    obtainAll: () => Promise.resolve(),
    remote: { obtainFromTree: () => assert.fail(), findUnheld: () => assert.fail() },
    gather: () => Promise.resolve(false),
    executed: { add: async () => undefined, find: async () => undefined },
    invocationBlobs: { enter: () => ({ keep() {}, promise() {}, [Symbol.dispose]() {} }) },
    invocations: new InvocationTracker({ clock, random: systemRandom() }),
    onOutputs: () => undefined,
    watchers: { share: () => undefined, areElsewhere: async () => false },
    cacheStamp: () => Promise.resolve(''),
  })
}

const OK = { status: 200, body: '{}' }
const ANN = {
  user: 'ann',
  isRemote: false,
  cacheNamed: async () => undefined,
  headers: {},
  connection: { destroyed: false, once: () => undefined },
}
const TRUE = set(proto.COMMAND.arguments, ['true'])

/** Returns a fake mesh in which every request ends with `failures`. */
const endingWith = (failures: readonly Failure[]): GatewayRequestApi => ({
  submit: () => Promise.resolve(),
  submitPart: () => assert.fail(),
  cancel: () => Promise.resolve(OK),
  ask: () => Promise.resolve({ status: 404, body: '{}' }),
  async *events(id) {
    const at = new Date(0).toISOString()
    const counts = {
      total: 1,
      built: 0,
      cached: 0,
      failed: 1,
      cancelled: 0,
      running: 0,
      waiting: 0,
    }
    const request = {
      id,
      name: 'test',
      user: 'ann',
      state: 'failed',
      accepted: 'owned',
      owner: 'root',
      detachable: true,
      submittedAt: at,
      endedAt: at,
      counts,
      outputs: {},
      failures,
      bytes: { peer: 0, mirror: 0, local: 0, root: 0 },
      wallMs: 0,
      serialMs: 0,
      ranLocally: 0,
      exit: 1,
      replicas: null,
      notices: [],
    }
    yield JSON.stringify({ type: 'end', at, request })
  },
  log: () => assert.fail(),
  announce: () => assert.fail(),
})

/** Executes a command, and returns the status that its client receives. */
async function statusAfter(
  client: Client,
  requests: GatewayRequestApi,
  command: readonly FieldWriter[],
): Promise<{ code: number; message: string }> {
  const ref = await client.put(encode(...command))
  const action = await client.put(encode(set(proto.ACTION.commandDigest, ref)))
  const request = new Message(encode(set(proto.EXECUTE_REQUEST.actionDigest, action)))
  const executions = executionsOf(client)
  const operation = executions.begin(request, { ...ANN, requests })
  for await (const _ of executions.watch(operation, new AbortController().signal, ANN));
  const status = new Message(operation.response ?? encode()).get(proto.EXECUTE_RESPONSE.status)
  return {
    code: status?.get(proto.STATUS.code) ?? 0,
    message: status?.get(proto.STATUS.message) ?? '',
  }
}

const derive = (
  client: Client,
  action: Uint8Array,
  { hasDirectories = false, isAsciiOnly = false } = {},
) =>
  derivationOf(
    { store: client.store, roots: client.roots, system: 'x86_64-linux' },
    refOfBytes(action),
    {
      name: 'CppCompile',
      isFresh: false,
      hasDirectories,
      isAsciiOnly,
      imageNamed: (name) =>
        name === 'debian-12'
          ? Promise.resolve({
              digest: refOfBytes(action).digest,
              size: 7,
              system: 'aarch64-linux',
              env: { LANG: 'C.UTF-8' },
            })
          : assert.fail(name),
    },
  )

test("reapi: an action's working tree has its inputs and the parent directory of each output", async () => {
  await using here = await openStore()
  const client = new Client(here)
  const app = await client.directory(
    'app',
    set(proto.DIRECTORY.files, [
      await client.file('a.c', 'int a;'),
      await client.file('a.o', 'old'),
    ]),
    set(proto.DIRECTORY.symlinks, [
      encode(set(proto.SYMLINK_NODE.name, 'b.c'), set(proto.SYMLINK_NODE.target, 'a.c')),
    ]),
  )
  const lib = await client.directory(
    'lib',
    set(proto.DIRECTORY.files, [await client.file('l.h', '')]),
  )
  const inputRoot = await client.put(encode(set(proto.DIRECTORY.directories, [app, lib])))
  const command = await client.put(
    encode(
      set(proto.COMMAND.arguments, ['cc', '-c', 'a.c']),
      set(proto.COMMAND.environmentVariables, [
        encode(
          set(proto.PLATFORM_PROPERTY.name, 'PATH'),
          set(proto.PLATFORM_PROPERTY.value, '/bin'),
        ),
      ]),
      set(proto.COMMAND.workingDirectory, 'app'),
      set(proto.COMMAND.outputPaths, ['a.o', 'made/here/a.d', 'made']),
    ),
  )
  const arm = encode(
    set(proto.PLATFORM_PROPERTY.name, 'ISA'),
    set(proto.PLATFORM_PROPERTY.value, 'arm-a64'),
  )
  const cores = encode(
    set(proto.PLATFORM_PROPERTY.name, 'min-cores'),
    set(proto.PLATFORM_PROPERTY.value, '4'),
  )
  const action = encode(
    set(proto.ACTION.commandDigest, command),
    set(proto.ACTION.inputRootDigest, inputRoot),
    set(proto.ACTION.timeout, encode(set(proto.DURATION.seconds, 90))),
    set(proto.ACTION.platform, encode(set(proto.PLATFORM.properties, [arm, cores]))),
  )
  await client.put(action)
  const { derivation, outputs } = await derive(client, action)
  assert.deepEqual(outputs, ['a.o', 'made', 'made/here/a.d'])
  assert.deepEqual(derivation.args.slice(2), [
    ...['action', 'app', '5', 'move:', './a.o', './made', 'copy:made/here', './made/here/a.d'],
    ...['PATH=/bin', 'cc', '-c', 'a.c'],
  ])
  assert.equal(derivation.system, 'aarch64-linux')
  assert.deepEqual(derivation.needs.cpus, { min: 4, max: 4 })
  assert.equal(derivation.run.timeoutMs, 90_000)
  const inputs = derivation.inputs['inputs']
  assert(inputs?.kind === 'entry')
  assert.deepEqual(await client.tree(inputs.entry), [
    './',
    './out/',
    './out/0/',
    './out/1/',
    './work/',
    './work/app/',
    './work/app/a.c',
    './work/app/a.o',
    './work/app/b.c -> a.c',
    './work/app/made/',
    './work/app/made/here/',
    './work/lib/',
    './work/lib/l.h',
  ])
})

test('reapi: output directories are created in advance only for clients that expect it', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const command = encode(
    set(proto.COMMAND.arguments, ['touch', 'made/a']),
    set(proto.COMMAND.outputFiles, ['b']),
    set(proto.COMMAND.outputDirectories, ['made']),
  )
  const action = encode(set(proto.ACTION.commandDigest, await client.put(command)))
  await client.put(action)
  const workOf = async (hasDirectories: boolean) => {
    const { inputs } = (await derive(client, action, { hasDirectories })).derivation
    assert(inputs['inputs']?.kind === 'entry')
    return client.tree(inputs['inputs'].entry)
  }
  assert.deepEqual(await workOf(false), ['./', './out/', './out/0/', './work/'])
  assert.deepEqual(await workOf(true), ['./', './out/', './out/0/', './work/', './work/made/'])
})

/** The arguments of the shell for a command with one variable. */
async function argsOf(client: Client, variable: string, argv: readonly string[]) {
  const command = encode(
    set(proto.COMMAND.arguments, argv),
    set(proto.COMMAND.environmentVariables, [
      encode(set(proto.PLATFORM_PROPERTY.name, variable), set(proto.PLATFORM_PROPERTY.value, 'x')),
    ]),
  )
  const action = encode(set(proto.ACTION.commandDigest, await client.put(command)))
  await client.put(action)
  return (await derive(client, action)).derivation.args
}

test('reapi: a program with = in its path is run and not parsed as a variable', async () => {
  await using here = await openStore()
  using directory = mkdtempDisposableSync(join(tmpdir(), 'mesh-action-'))
  const program = join(directory.path, 'cpu=k8')
  writeFileSync(program, '#!/bin/sh\necho "$NAME" "$@"', { mode: 0o755 })
  const args = await argsOf(new Client(here), 'NAME', [program, 'a b'])
  const words = args.slice(args.indexOf('NAME=x'))
  assert.equal(spawnSync('env', ['-i', ...words], { encoding: 'utf8' }).stdout, 'x a b\n')
})

test('reapi: an action runs in the image that its platform names', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const within = async (image: string) => {
    const property = encode(
      set(proto.PLATFORM_PROPERTY.name, 'container-image'),
      set(proto.PLATFORM_PROPERTY.value, image),
    )
    const command = await client.put(encode(set(proto.COMMAND.arguments, ['cc', image])))
    const platform = set(proto.ACTION.platform, encode(set(proto.PLATFORM.properties, [property])))
    const action = encode(set(proto.ACTION.commandDigest, command), platform)
    await client.put(action)
    return { action, derived: derive(client, action) }
  }
  for (const name of ['debian-12', 'docker://debian-12']) {
    const { action, derived } = await within(name)
    const { derivation } = await derived
    const entry = { kind: 'dir', digest: refOfBytes(action).digest, size: 7 }
    assert.deepEqual(derivation.image, [{ kind: 'entry', entry }])
    assert.equal(derivation.system, 'aarch64-linux')
    assert.deepEqual(derivation.args.slice(-3), ['LANG=C.UTF-8', 'cc', name])
  }
  assert.equal((await (await within('')).derived).derivation.image, undefined)
})

test('reapi: an unknown image gives INVALID_ARGUMENT, not NOT_FOUND', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const absent = { title: '', status: 404, code: 'MESH0601', detail: 'there is no image "none"' }
  const ask = () => Promise.resolve({ status: 404, body: JSON.stringify(absent) })
  const property = encode(
    set(proto.PLATFORM_PROPERTY.name, 'container-image'),
    set(proto.PLATFORM_PROPERTY.value, 'none'),
  )
  const platform = set(proto.COMMAND.platform, encode(set(proto.PLATFORM.properties, [property])))
  const { code, message } = await statusAfter(client, { ...endingWith([]), ask }, [TRUE, platform])
  assert.equal(code, STATUS.invalidArgument)
  assert.equal(message, 'MESH0210: there is no image "none"; mesh image ls lists all')
})

test('reapi: all missing blobs are reported at once, and the action is accepted after their upload', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const absent = ['one', 'two'].map((text) => Buffer.from(text))
  const files = absent.map((bytes, at) =>
    encode(
      set(proto.FILE_NODE.name, `f${at}`),
      set(proto.FILE_NODE.digest, digestMessage(refOfBytes(bytes))),
    ),
  )
  const inputRoot = await client.put(encode(set(proto.DIRECTORY.files, files)))
  const command = await client.put(encode(set(proto.COMMAND.arguments, ['true'])))
  const action = encode(
    set(proto.ACTION.commandDigest, command),
    set(proto.ACTION.inputRootDigest, inputRoot),
  )
  await client.put(action)
  await assert.rejects(derive(client, action), (error) => {
    assert(error instanceof MissingBlobsError)
    assert.deepEqual(error.refs, absent.map(refOfBytes))
    return true
  })
  for (const bytes of absent) await client.put(bytes)
  await derive(client, action)
})

test('reapi: the empty blob is stored for workers although clients never upload it', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const empty = encode(set(proto.FILE_NODE.name, '__init__.py'))
  const inputRoot = await client.put(encode(set(proto.DIRECTORY.files, [empty])))
  const command = await client.put(encode(set(proto.COMMAND.arguments, ['true'])))
  const action = encode(
    set(proto.ACTION.commandDigest, command),
    set(proto.ACTION.inputRootDigest, inputRoot),
  )
  await client.put(action)
  await derive(client, action)
  assert.equal(await here.store.sizeOf(EMPTY_DIGEST), 0)
})

test("reapi: output paths outside the action's root are rejected", async () => {
  await using here = await openStore()
  const client = new Client(here)
  for (const path of ['../a', '/a', 'a/../../b']) {
    const command = await client.put(encode(TRUE, set(proto.COMMAND.outputPaths, [path])))
    const action = encode(set(proto.ACTION.commandDigest, command))
    await client.put(action)
    await assert.rejects(derive(client, action), { code: 'MESH0210' }, path)
  }
})

/** Sets up an action that runs until it is cancelled, and records the cancelled IDs. */
async function endless(client: Client, clock: Clock) {
  const command = await client.put(encode(set(proto.COMMAND.arguments, ['sleep', '100'])))
  const action = await client.put(encode(set(proto.ACTION.commandDigest, command)))
  const cancelled: string[] = []
  const submitted = Promise.withResolvers<void>()
  const requests: GatewayRequestApi = {
    submit: () => Promise.resolve(),
    submitPart: () => assert.fail(),
    cancel: (id) => Promise.resolve((cancelled.push(id), OK)),
    ask: () => Promise.resolve({ status: 404, body: '{}' }),
    // oxlint-disable-next-line require-yield
    async *events(_id, signal) {
      submitted.resolve()
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
    },
    log: () => assert.fail(),
    announce: () => assert.fail(),
  }
  const request = new Message(encode(set(proto.EXECUTE_REQUEST.actionDigest, action)))
  const executions = executionsOf(client, clock)
  return { executions, request, requests, cancelled, submitted: submitted.promise }
}

test('reapi: an action is cancelled if its client does not reconnect', async () => {
  await using here = await openStore()
  const clock = new ManualClock()
  const { executions, request, requests, cancelled, submitted } = await endless(
    new Client(here),
    clock,
  )
  const operation = executions.begin(request, { ...ANN, requests })
  await assert.rejects(executions.find('r-none', { ...ANN, requests }), {
    status: STATUS.notFound,
  })
  const watch = async (why: Error): Promise<void> => {
    const gone = new AbortController()
    const watching = executions.watch(
      await executions.find(operation.name, { ...ANN, requests }),
      gone.signal,
      ANN,
    )
    await watching.next()
    const next = watching.next()
    gone.abort(why)
    await assert.rejects(next)
  }
  await submitted
  const lost = new GrpcError(STATUS.unavailable, 'its connection is lost')
  await watch(lost)
  clock.step(9_000)
  await watch(lost)
  clock.step(9_000)
  await watch(new GrpcError(STATUS.cancelled, 'it has given up'))
  clock.step(900)
  await setImmediate()
  assert.deepEqual(cancelled, [])
  clock.step(200)
  await setImmediate()
  assert.deepEqual(cancelled, [operation.name])
})

test('reapi: an action outlives its connection if the client cancels by explicit call', async () => {
  await using here = await openStore()
  const clock = new ManualClock()
  const { executions, request, requests, cancelled, submitted } = await endless(
    new Client(here),
    clock,
  )
  // The name `trexe` of a tool in the first field of the metadata.
  const headers = { [`${REAPI_PACKAGE}.requestmetadata-bin`]: 'CgcKBXRyZXhl' }
  const operation = executions.begin(request, { ...ANN, headers, requests })
  const gone = new AbortController()
  const watching = executions.watch(operation, gone.signal, ANN)
  await watching.next()
  gone.abort(new GrpcError(STATUS.cancelled, 'it has hung up'))
  await assert.rejects(watching.next())
  await submitted
  clock.step(3_600_000)
  assert.deepEqual(cancelled, [])
  await executions.cancel(operation.name, { ...ANN, requests })
  for await (const _ of executions.watch(operation, new AbortController().signal, ANN));
  assert.deepEqual(cancelled, [operation.name])
  const status = new Message(operation.response ?? encode()).get(proto.EXECUTE_RESPONSE.status)
  assert.equal(status?.get(proto.STATUS.code), STATUS.cancelled)
})

test('reapi: the status distinguishes retryable failures, final failures and timeouts', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const limits = { timeoutMs: 8_000, maxSilentMs: 8_000, maxLogBytes: 1 }
  const told = (...failures: readonly Pick<Failure, 'code' | 'message' | 'limit'>[]) => {
    const failure = { job: 'j-1', name: 'action', node: 'worker', logTail: '' }
    const requests = endingWith(failures.map((one) => ({ ...failure, ...one })))
    return statusAfter(client, requests, [set(proto.COMMAND.arguments, ['sleep', '9'])])
  }
  const limited = (limit: Parameters<typeof describeExceededLimit>[0]['limit']) => {
    const { message } = describeExceededLimit({ kind: 'limit', limit, value: 1 }, limits)
    return told({ code: 'MESH0402', message, limit })
  }
  const late = await limited('timeout')
  assert.equal(late.code, STATUS.deadlineExceeded)
  assert.match(late.message, /ran longer than the time limit of the action \(8 s\)/)
  assert.equal((await told({ code: 'MESH0505', message: 'lost' })).code, STATUS.unavailable)
  // These failures and cancellations need a status that clients do not retry.
  for (const code of ['MESH0404', 'MESH0503', 'MESH0507'])
    assert.equal((await told({ code, message: 'no' })).code, STATUS.failedPrecondition, code)
  assert.equal((await told()).code, STATUS.failedPrecondition)
  assert.match((await told()).message, /^MESH0304: somebody has cancelled/)
  const full = await limited('disk')
  assert.equal(full.code, STATUS.failedPrecondition)
  assert.match(full.message, /more of the disk than the platform property disk \(1 B\)/)
})

test('reapi: an action fails after the root has been unreachable for five minutes', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const clock = new ManualClock()
  const mesh = endingWith([])
  const waiting = Promise.withResolvers<void>()
  const requests: GatewayRequestApi = {
    ...mesh,
    async *events(id, signal) {
      for await (const text of mesh.events(id, signal))
        yield text.replace('"end"', '"request"').replace('"owned"', '"local"')
      waiting.resolve()
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
    },
  }
  const command = await client.put(encode(set(proto.COMMAND.arguments, ['true'])))
  const action = await client.put(encode(set(proto.ACTION.commandDigest, command)))
  const request = new Message(encode(set(proto.EXECUTE_REQUEST.actionDigest, action)))
  const executions = executionsOf(client, clock)
  const operation = executions.begin(request, { ...ANN, requests })
  await waiting.promise
  clock.step(299_000)
  assert.equal(operation.abort.signal.aborted, false)
  clock.step(2_000)
  for await (const _ of executions.watch(operation, new AbortController().signal, ANN));
  const status = new Message(operation.response ?? encode()).get(proto.EXECUTE_RESPONSE.status)
  assert.equal(status?.get(proto.STATUS.code), STATUS.failedPrecondition)
  assert.match(status.get(proto.STATUS.message), /^MESH0120: the root was not reached for 5 min/)
})

test('reapi: a command with too many arguments for a derivation is passed as a script', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const words = [
    '/usr/bin/printf',
    '%s\n',
    ...Array.from({ length: 20_000 }, (_, at) => `it's ${at}`),
  ]
  const command = await client.put(encode(set(proto.COMMAND.arguments, words)))
  const action = encode(set(proto.ACTION.commandDigest, command))
  await client.put(action)
  const { derivation } = await derive(client, action)
  assert.deepEqual(derivation.args.slice(2), ['action', '', '0', '/bin/sh', '/build/in/command'])
  const script = derivation.inputs['command']
  assert(script?.kind === 'entry' && script.entry.kind === 'file')
  const bytes = await client.store.read(script.entry.digest, script.entry.size)
  const { stdout } = spawnSync('/bin/sh', { input: bytes, encoding: 'utf8' })
  assert.equal(stdout, `${words.slice(2).join('\n')}\n`)
})

test('reapi: an oversized argument is rejected with INVALID_ARGUMENT', async () => {
  await using here = await openStore()
  const words = set(proto.COMMAND.arguments, ['echo', 'x'.repeat(140_000)])
  const { code, message } = await statusAfter(new Client(here), endingWith([]), [words])
  assert.equal(code, STATUS.invalidArgument)
  assert.match(message, /^MESH0210: an argument, variable or output has 140000 bytes; .* 131072/)
})

test('reapi: an output symlink to an input resolves to its content, even for a killed action', async () => {
  await using here = await openStore()
  const { store, roots } = new Client(here)
  const ref = refOfBytes(Buffer.from('int a;'))
  await store.put(Buffer.from('int a;'))
  const a: TreeEntry = { name: 'a.c', entry: { kind: 'file', ...ref, executable: false } }
  const link = (name: string, target: string): TreeEntry => ({
    name,
    entry: { kind: 'symlink', target },
  })
  const inputs = await roots.put([a, link('b.c', 'a.c')])
  const work = await roots.put([
    link('copy', `${INPUT_ROOT_PATH}/b.c`),
    link('place', `${INPUT_ROOT_PATH}/copy`),
    link('near', 'a.c'),
    link('lost', `${INPUT_ROOT_PATH}/lost`),
  ])
  const outputs = ['copy', 'lost', 'near', 'place']
  const { bytes, refs } = await new ActionResultBuilder(store, roots).resultOf(
    {
      directory: '',
      outputs,
      isTyped: false,
      isAsciiOnly: false,
      arePrograms: false,
      hasDirectoryBlobs: false,
      inputs,
    },
    { exitCode: 1, left: undefined, work, metadata: encode() },
  )
  const result = new Message(bytes)
  const files = result
    .get(proto.ACTION_RESULT.outputFiles)
    .map((file) => file.get(proto.OUTPUT_FILE.path))
  assert.deepEqual(files, ['copy', 'place'])
  assert.deepEqual(
    refs.map(({ digest }) => digest),
    [ref.digest, ref.digest],
  )
  const links = result.get(proto.ACTION_RESULT.outputSymlinks)
  assert.deepEqual(
    links.map((one) => one.get(proto.OUTPUT_SYMLINK.path)),
    ['lost', 'near'],
  )
})

test('reapi: outputs of a binary target of the Please build system are executable', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const { store, roots } = client
  const variable = encode(
    set(proto.PLATFORM_PROPERTY.name, '_BINARY'),
    set(proto.PLATFORM_PROPERTY.value, 'true'),
  )
  const command = await client.put(
    encode(
      TRUE,
      set(proto.COMMAND.environmentVariables, [variable]),
      set(proto.COMMAND.outputPaths, ['run.sh']),
    ),
  )
  const action = encode(set(proto.ACTION.commandDigest, command))
  await client.put(action)
  const ref = await store.put(Buffer.from('#!/bin/sh\n'))
  const work = await roots.put([
    { name: 'run.sh', entry: { kind: 'file', ...ref, executable: false } },
  ])
  const { bytes } = await new ActionResultBuilder(store, roots).resultOf(
    await derive(client, action),
    {
      exitCode: 0,
      left: undefined,
      work,
      metadata: encode(),
    },
  )
  const [file] = new Message(bytes).get(proto.ACTION_RESULT.outputFiles)
  assert.equal(file?.get(proto.OUTPUT_FILE.isExecutable), true)
})

test('reapi: text that is not ASCII is refused only for a client that garbles it', async () => {
  await using here = await openStore()
  const client = new Client(here)
  const { store, roots } = client
  const file = { kind: 'file', ...(await store.put(Buffer.from('x'))), executable: false } as const
  /** Converts an action and its result, with `ü` in one place. */
  const convert = async (place: string, isAsciiOnly: boolean): Promise<void> => {
    const at = (one: string): string => (one === place ? 'ü' : 'u')
    const variable = encode(
      set(proto.COMMAND_ENVIRONMENT_VARIABLE.name, 'A'),
      set(proto.COMMAND_ENVIRONMENT_VARIABLE.value, at('variable')),
    )
    const command = encode(
      set(proto.COMMAND.arguments, ['echo', at('argument')]),
      set(proto.COMMAND.environmentVariables, [variable]),
      set(proto.COMMAND.outputPaths, ['link', 'tree', at('output')]),
    )
    const files = set(proto.DIRECTORY.files, [await client.file(at('input'), 'x')])
    const inputs = encode(set(proto.DIRECTORY.directories, [await client.directory('in', files)]))
    const action = encode(
      set(proto.ACTION.commandDigest, await client.put(command)),
      set(proto.ACTION.inputRootDigest, await client.put(inputs)),
    )
    await client.put(action)
    const work = await roots.put([
      { name: 'link', entry: { kind: 'symlink', target: at('link') } },
      { name: 'tree', entry: await roots.put([{ name: at('name in a tree'), entry: file }]) },
    ])
    await new ActionResultBuilder(store, roots).resultOf(
      await derive(client, action, { isAsciiOnly }),
      { exitCode: 0, left: undefined, work, metadata: encode() },
    )
  }
  await convert('nowhere', true)
  for (const place of ['argument', 'variable', 'input', 'output', 'link', 'name in a tree']) {
    await convert(place, false)
    await assert.rejects(convert(place, true), { code: 'MESH0210', message: /not ASCII/ }, place)
  }
})
