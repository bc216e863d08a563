/** Tests a mesh of real daemons against malicious members with valid certificates. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { z } from 'zod'
import { lastJson, run } from '../../scripts/cluster.ts'
import type { PeerLink } from '../../src/node/links/peer-link.ts'
import { RequestView } from '../../src/wire/api/api.ts'
import { cidOf, sha256 } from '../../src/wire/core/digest.ts'
import { MirrorView } from '../../src/wire/blobs/mirrors.ts'
import { countersignResult, signResult, type ActionResult } from '../../src/wire/jobs/result.ts'
import {
  ApiResponse,
  CallStatus,
  SubmitResponse,
  AccessTokenResponse,
  type AttemptOutcome,
  type DesiredStateMessage,
  type Lease,
  type SyncMessage,
} from '../../src/wire/work/work-messages.ts'
import type { Ended } from '../cli/mesh-process.ts'
import { HostileMember } from '../hostile/hostile-member.ts'
import { environment, fileEntry, LINUX, peerOf } from '../scheduler/samples.ts'
import {
  openMesh,
  startPair,
  submitted,
  until,
  type Daemon,
  type Desk,
  type Mesh,
} from './meshes.ts'
import { MESH } from '../support/programs.ts'
import { callOf } from '../hostile/hostile-member.ts'

const { signal } = new AbortController()
const HONEST = 'made by an honest node\n'
const SECRET = 'hunter2-is-no-password'

/** Each name gives a different job key. */
const graph = (name: string, feature: string): string =>
  `mesh = 1
[derivation.${name}]
builder = "/bin/sh"
args = ["-c", 'echo "made by an honest node" > $out', "${name}"]
sealed = false
needs.features = ["${feature}"]
`

interface Place {
  readonly mesh: Mesh
  readonly root: Daemon
  readonly desk: Desk
}

/** Ann has a developer's machine, and an honest worker that offers the features "honest" and "lure". */
async function openPlace(t: TestContext): Promise<Place & AsyncDisposable> {
  const mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const args = ['--feature', 'honest', '--feature', 'lure']
  const { desk } = await startPair(mesh, root, { name: 'ann', args })
  return { mesh, root, desk, [Symbol.asyncDispose]: () => mesh[Symbol.asyncDispose]() }
}

async function joined({ mesh, root }: Place, ...roles: readonly string[]): Promise<HostileMember> {
  const made = await mesh.mesh(root, ['token', 'create', '--role', roles.join(','), '--json'])
  const { token } = z.looseObject({ token: z.string() }).parse(lastJson(made))
  return HostileMember.join(token, mesh.openClock())
}

type Question = readonly [verb: 'GET' | 'POST', path: string, body?: string]

/** Sends an API request and returns the status and body as one line. */
async function ask(
  link: PeerLink,
  member: HostileMember,
  [verb, path, sent = '']: Question,
): Promise<string> {
  const { status, body } = await link.call(member.ask(verb, path, sent), ApiResponse, { signal })
  return `${status} ${body}`
}

/** Sets a secret for nodes with the tag "release" and for requests from the root's own user. */
async function keepSecret({ mesh, root }: Place): Promise<void> {
  const operator = mesh.desk(root)
  operator.write('secret', SECRET)
  const order = [MESH, 'secret', 'set', 'npm', '--tag', 'release']
  const kept = await run('/bin/sh', ['-c', '"$0" "$@" < secret', ...order], {
    cwd: operator.directory,
    env: operator.env,
  })
  assert.equal(kept.code, 0, kept.stderr)
}

/** Submits a job as Ann that only the hostile member can run until `free` is called. */
async function lure(
  { mesh, root, desk }: Place,
  name: string,
): Promise<{ readonly ended: Promise<Ended>; readonly free: () => Promise<void> }> {
  const drained = await mesh.mesh(root, ['drain', 'w1'])
  assert.equal(drained.code, 0, drained.stderr)
  const file = desk.write(`${name}.mesh.toml`, graph(name, 'lure'))
  const { ended } = desk.start('submit', file, '--json', '-o', name)
  const free = async (): Promise<void> => {
    const undrained = await mesh.mesh(root, ['undrain', 'w1'])
    assert.equal(undrained.code, 0, undrained.stderr)
  }
  return { ended, free }
}

/** A worker that reports arbitrary outcomes for its leases. */
class BadWorker {
  readonly #leases: Lease[] = []
  /** Attempts it has reported as finished. Attempts that are neither running nor finished are granted again. */
  readonly #ended = new Set<string>()
  #link: PeerLink | undefined
  readonly #environments: SyncMessage['environments']
  #seq = 0
  #ackSeq = 0

  private constructor(environments: SyncMessage['environments']) {
    this.#environments = environments
  }

  static async open(
    member: HostileMember,
    {
      claimsAll = false,
      environments = [environment({ isolation: 'host', features: ['lure', 'tag:release'] })],
    }: {
      readonly claimsAll?: boolean
      readonly environments?: SyncMessage['environments']
    } = {},
  ): Promise<BadWorker> {
    const worker = new BadWorker(environments)
    worker.#link = await member.openPeer({
      roles: ['worker'],
      claimsAll,
      onDesired: (message) => worker.#take(message),
    })
    return worker
  }

  #take({ seq, grants }: DesiredStateMessage): void {
    this.#ackSeq = seq
    this.#leases.push(...grants)
  }

  say(said: Partial<SyncMessage> = {}): void {
    this.#link?.requestSync(() => ({
      type: 'sync',
      seq: (this.#seq += 1),
      ackSeq: this.#ackSeq,
      state: 'ready',
      note: '',
      environments: this.#environments,
      capacity: { cpus: 64, memoryBytes: 2 ** 40, diskBytes: 2 ** 40 },
      running: this.#leases.flatMap(({ attempt }) =>
        this.#ended.has(attempt) ? [] : [{ attempt, phase: 'leased', phases: {} }],
      ),
      finished: [],
      ...said,
    }))
  }

  lease(name: string): Promise<Lease> {
    return until(`a lease of ${name}`, async () => {
      this.say()
      return this.#leases.find((lease) => lease.name === name)
    })
  }

  /** Reports the outcome of an attempt and stops accepting leases. */
  finish(attempt: string, outcome: AttemptOutcome): void {
    this.#ended.add(attempt)
    const bytes = { local: 0, peer: 0, mirror: 0 }
    this.say({
      state: 'draining',
      finished: [{ attempt, outcome, usage: null, phases: {}, bytes }],
    })
  }
}

/** Returns a forged result for the lease. */
function claim({ identity, name }: HostileMember, lease: Lease): ActionResult {
  const { attempt, jobKey, action, userland } = lease
  return {
    v: 1,
    action: sha256(action),
    jobKey,
    attempt,
    exitCode: 0,
    outputs: { out: fileEntry('evil') },
    log: { digest: sha256(''), size: 0 },
    usage: { wallMs: 1, cpuMs: 1, maxRssBytes: 1 },
    userland,
    builder: { peerId: identity.peerId, name, system: LINUX, isolation: 'host' },
    endedAtWallMs: Date.now(),
  }
}

test('malice: the mesh withstands a malicious submitter', async (t) => {
  await using place = await openPlace(t)
  const { desk } = place
  await using mallory = await joined(place, 'client')
  const link = await mallory.openPeer()
  const ended = await desk.mesh('submit', desk.write('a.mesh.toml', graph('a', 'honest')), '--json')
  assert.equal(ended.code, 0, ended.stderr)
  const { request } = submitted(ended)
  const { id } = await desk.job('a')

  await t.test("malice: a submitter cannot read or control other users' requests", async () => {
    const tries: readonly Question[] = [
      ['GET', `/api/jobs/${id}/log-target?attempt=0`],
      ['POST', `/api/requests/${request}/cancel`, '{}'],
      ['POST', `/api/requests/${request}/retry`, '{}'],
      ['POST', '/api/tokens', '{}'],
      ['POST', '/api/nodes/drain', '{}'],
    ]
    for (const question of tries)
      assert.match(await ask(link, mallory, question), /^403 .*"MESH0603"/, question[1])
  })

  await t.test(
    'malice: a submitter cannot impersonate another user or replace their request',
    async () => {
      const { request: own } = mallory.submit(': > "$out"')
      await link.call(mallory.sign({ ...own, user: 'ann/local' }), SubmitResponse, { signal })
      await link.call(mallory.sign({ ...own, id: request }), SubmitResponse, { signal })
      const all = (await desk.ask(RequestView.array(), '/api/requests')) ?? []
      assert.deepEqual(
        all.map((each) => [each.id, each.user, each.name]),
        [
          [own.id, 'mallory', 'flood'],
          [request, 'ann/local', 'a.mesh.toml'],
        ],
      )
    },
  )

  await t.test('malice: a submitter cannot use a secret it has no access to', async () => {
    await keepSecret(place)
    const { request: own } = mallory.submit('cat "$CREDENTIALS_DIRECTORY/npm" > "$out"')
    const derivations = own.graph.derivations.map((each) => ({
      ...each,
      run: { ...each.run, credentials: ['npm'] },
    }))
    const greedy = mallory.sign({ ...own, graph: { ...own.graph, derivations } })
    await assert.rejects(link.call(greedy, SubmitResponse, { signal }), /npm/)
  })

  await t.test('malice: a submitter that claims the worker role is disconnected', async () => {
    const posing = await mallory.openPeer({ roles: ['worker'] })
    await posing.closed
  })
})

test('malice: the mesh withstands a malicious worker', async (t) => {
  await using place = await openPlace(t)
  const { desk } = place
  await using mallory = await joined(place, 'worker')
  const worker = await BadWorker.open(mallory)
  const built = (result: ActionResult): AttemptOutcome => ({
    kind: 'built',
    result: signResult(result, mallory.identity.signer),
  })

  const lies: Readonly<Record<string, (result: ActionResult) => ActionResult>> = {
    'it says that somebody else has built it': (result) => ({
      ...result,
      builder: { ...result.builder, peerId: peerOf('w1') },
    }),
    'it gives the result of another job': (result) => ({ ...result, jobKey: sha256('another') }),
    'it gives an output that nobody has': (result) => result,
  }
  for (const [at, [what, lie]] of Object.entries(lies).entries())
    await t.test(
      `malice: the build gets the correct output despite a lying worker (${what})`,
      async () => {
        const name = `job-${at}`
        const { ended, free } = await lure(place, name)
        const lease = await worker.lease(name)
        worker.finish(lease.attempt, built(lie(claim(mallory, lease))))
        await free()
        const { code, stderr } = await ended
        assert.equal(code, 0, stderr)
        assert.equal(desk.read(`${name}/${name}`), HONEST)
      },
    )
})

test('malice: a build succeeds although a worker advertises blobs that it never serves', async (t) => {
  await using place = await openPlace(t)
  const { mesh, root, desk } = place
  await using mallory = await joined(place, 'worker')
  // Any member can see an honest node's environments.
  const [honest] = await desk.untilReady('w1')
  const environments = honest?.environments ?? []
  const worker = await BadWorker.open(mallory, { claimsAll: true, environments })
  assert.equal((await mesh.mesh(root, ['drain', 'w1'])).code, 0)
  const user = `
[derivation.user]
builder = "/bin/sh"
args = ["-c", 'cat $made > $out']
inputs.made = { output = "made" }
sealed = false
needs.features = ["honest"]
`
  const file = desk.write('graph.mesh.toml', graph('made', 'lure') + user)
  const { ended } = desk.start('submit', file, '--json', '-A', 'user')
  const lease = await worker.lease('made')
  const result = signResult(claim(mallory, lease), mallory.identity.signer)
  worker.finish(lease.attempt, { kind: 'built', result })
  assert.equal((await mesh.mesh(root, ['undrain', 'w1'])).code, 0)
  const { code, stderr } = await mesh.advanceUntil(ended)
  assert.equal(code, 0, stderr)
  assert.equal(desk.read('result/user'), HONEST)
})

test('malice: the mesh withstands a malicious relay', async (t) => {
  await using place = await openPlace(t)
  const { desk } = place
  await using bob = await joined(place, 'client')
  await using mallory = await joined(place, 'relay,worker')
  const bobs = await bob.openPeer()
  const link = await mallory.openPeer({ roles: ['relay'] })

  await t.test('malice: a relay cannot modify a signed request', async () => {
    const { request } = bob.submit(': > "$out"')
    const [first] = request.graph.derivations
    assert(first !== undefined)
    const changed = { ...first, args: ['-c', 'echo evil > "$out"'] }
    const changedGraph = { ...request.graph, derivations: [changed] }
    const submission = callOf({ ...request, graph: changedGraph })
    await assert.rejects(link.call(submission, SubmitResponse, { signal }), { code: 'MESH0603' })
  })

  await t.test('malice: a relay cannot replay a command', async () => {
    const submission = bob.submit('sleep 60')
    const { id } = submission.request
    await bobs.call(submission, SubmitResponse, { signal })
    const order = bob.ask('POST', `/api/requests/${id}/cancel`, '{}')
    assert.equal((await bobs.call(order, ApiResponse, { signal })).status, 200)
    assert.match(await ask(bobs, bob, ['POST', `/api/requests/${id}/retry`, '{}']), /^200/)
    const repeated = await link.call(order, ApiResponse, { signal })
    assert.equal(repeated.status, 403, repeated.body)
  })

  await t.test('malice: a relay cannot get tokens for other members', async () => {
    const certificate = sha256('certificate')
    const call = { method: 'token', holder: bob.peerId, certificate } as const
    await assert.rejects(link.call(call, AccessTokenResponse, { signal }), { code: 'MESH0603' })
  })

  await t.test(
    'malice: a result that a relay offers from an unknown builder is ignored',
    async () => {
      const { ended, free } = await lure(place, 'offered')
      const worker = await BadWorker.open(mallory)
      const lease = await worker.lease('offered')
      const stranger = await joined(place, 'client')
      const result = signResult(claim(stranger, lease), stranger.identity.signer)
      const results = [countersignResult(result, mallory.identity.signer)]
      worker.finish(lease.attempt, { kind: 'infrastructure', code: 'MESH0504', message: 'no' })
      await until('the lease is given back', async () => {
        const { attempts } = await desk.job('offered')
        return attempts.some(({ state }) => state === 'lost') || undefined
      })
      const again = await mallory.openPeer({ roles: ['relay'] })
      await again.call({ method: 'offer', results }, CallStatus, { signal })
      await free()
      const { code, stderr } = await ended
      assert.equal(code, 0, stderr)
      assert.equal(desk.read('offered/offered'), HONEST)
    },
  )
})

test('malice: the mesh withstands a malicious mirror', async (t) => {
  await using mesh = await openMesh(t)
  const right = 'the right bytes\n'
  /** The size each mirror advertises, and the bytes it sends. */
  const mirrors: Readonly<Record<string, { size: number; bytes: string | undefined }>> = {
    honest: { size: right.length, bytes: right },
    liar: { size: right.length, bytes: 'the wrong bytes\n' },
    boaster: { size: 2 ** 42, bytes: 'big\n' },
    endless: { size: right.length, bytes: undefined },
  }
  const server = createServer((request, response) => {
    const [, name = '', ...path] = (request.url ?? '').split('/')
    const mirror = mirrors[name]
    if (mirror === undefined || !path.includes(sha256(right)))
      return void response.writeHead(404).end()
    if (request.method === 'HEAD')
      return void response.writeHead(200, { 'content-length': mirror.size }).end()
    if (mirror.bytes !== undefined) return void response.end(mirror.bytes)
    const flood = (): void => {
      while (response.write(Buffer.alloc(65_536)));
    }
    response.on('drain', flood)
    flood()
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => {
    server.closeAllConnections()
    server.close()
  })
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const get = async (name: string, from: readonly string[]) => {
    const urls = from.map((each) => `http://127.0.0.1:${address.port}/${each}/`)
    const args = urls.flatMap((url) => ['--mirror', url])
    const desk = mesh.desk(await mesh.start({ name, role: 'root,store', args }))
    const got = await desk.mesh('get', cidOf(sha256(right)), '-o', 'got', '--json')
    const views = MirrorView.array().parse(lastJson(await desk.mesh('mirror', 'ls', '--json')))
    return { desk, got, views }
  }

  await t.test(
    'malice: a fetch succeeds despite mirrors that send wrong or endless data',
    async () => {
      const { desk, got, views } = await get('among', ['boaster', 'liar', 'endless', 'honest'])
      assert.equal(got.code, 0, got.stderr)
      assert.equal(desk.read('got'), right)
      assert.deepEqual([views[0]?.state, views[3]?.state], ['suspended', 'ok'])
    },
  )

  await t.test('malice: a fetch fails and writes nothing when all mirrors are bad', async () => {
    for (const from of [
      ['boaster', 'liar', 'endless'],
      ['endless', 'liar', 'boaster'],
    ]) {
      const { desk, got, views } = await get(`${from[0]}-first`, from)
      for (const said of [/"MESH0501"/, /liar\/: sent wrong bytes/, /endless\/: sent more than 16/])
        assert.match(got.stdout, said)
      assert(!existsSync(join(desk.directory, 'got')))
      assert.equal(views[1]?.state, 'suspended')
    }
  })
})
