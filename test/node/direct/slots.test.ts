/** Jobs in the slots of a real worker, sent over a job stream. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import type { OutgoingJob } from '../../../src/jobs/stream/worker-link.ts'
import {
  DEFAULT_LIMITS,
  DEFAULT_NEEDS,
  jobKey,
  type Derivation,
} from '../../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { verifySignedResult } from '../../../src/wire/jobs/result.ts'
import { LEASE_MS } from '../../../src/wire/work/work-messages.ts'
import { never } from '../../store/support.ts'
import { signerOf } from '../../wire/samples.ts'
import { CALLER, job } from './samples.ts'
import { openScene, type Scene } from './scene.ts'

const ENDLESS = 'echo started; exec sleep 1000'

const finishedIn = ({ reports }: Scene): string[] =>
  reports
    .flat()
    .flatMap(({ name, finished }) => (finished ? [`${name} ${finished.outcome.kind}`] : []))

async function inputsWith({ stores }: Scene, text: string): Promise<Pick<Derivation, 'inputs'>> {
  const ref = await stores.holder.put(Buffer.from(text))
  return { inputs: { src: { kind: 'entry', entry: { kind: 'file', ...ref, executable: false } } } }
}

async function assertBounces(scene: Scene, sent: OutgoingJob, holder?: string): Promise<void> {
  const outcome = scene.connect(holder).run(sent, never)
  await scene.pass(1_000)
  assert.deepEqual(await outcome, { kind: 'bounced' }, sent.derivation.name)
}

test('direct jobs send inputs and small outputs inline, and are reported to the root in one batch', async () => {
  await using scene = await openScene()
  const link = scene.connect()
  const inputs = await inputsWith(scene, 'source')
  const first = job(
    'first',
    'touch left; mkdir $out; cat $src $src >$out/small; head -c 3000000 /dev/zero >$out/large',
    inputs,
  )
  const second = job('second', '[ ! -e left ] && tr a-z A-Z <$src >$out', inputs)
  const outcomes = Promise.all([link.run(first, never), link.run(second, never)])
  await scene.pass(500)
  const slot = scene.grant()
  assert.deepEqual(
    (await outcomes).map(({ kind }) => kind),
    ['built', 'built'],
  )
  const large = sha256(new Uint8Array(3_000_000))
  const held = [sha256('sourcesource'), sha256('SOURCE'), large].map((digest) =>
    scene.stores.holder.has(digest),
  )
  assert.deepEqual(await Promise.all(held), [true, true, false])
  assert(scene.located.includes(large))
  assert.deepEqual(
    scene.worker.running.map(({ attempt, phase }) => [attempt, phase]),
    [[slot, 'building']],
  )
  await scene.pass(1_500)
  assert.deepEqual(await scene.ended(), ['returned'])
  assert.equal(scene.reports.length, 1)
  assert.deepEqual(finishedIn(scene), ['first built', 'second built'])
  const outcome = scene.reports[0]?.[0]?.finished?.outcome
  assert(outcome?.kind === 'built')
  assert.equal(
    verifySignedResult(outcome.result, { countersigned: false }).jobKey,
    jobKey(first.resolved),
  )
})

test('a slot runs and stores nothing for another node, user, session or resource requirement, or for a revoked member', async () => {
  await using scene = await openScene()
  const inputs = await inputsWith(scene, 'unwanted')
  const jobWith = (name: string, more: Partial<Derivation> = {}): OutgoingJob =>
    job(name, undefined, { ...inputs, ...more })
  await assertBounces(scene, jobWith('no-lease'))
  for (const sent of [
    { ...jobWith('user'), user: 'bob' },
    { ...jobWith('session'), session: 's-3333333333333333' },
    jobWith('network', { network: true }),
    jobWith('cpus', { needs: { ...DEFAULT_NEEDS, cpus: { min: 8, max: 8 } } }),
    jobWith('secret', { run: { ...DEFAULT_LIMITS, credentials: ['token'] } }),
  ]) {
    scene.grant()
    await assertBounces(scene, sent)
  }
  await assertBounces(scene, jobWith('node'), signerOf('other').peerId)
  scene.state.isRevoked = true
  await assertBounces(scene, jobWith('revoked'))
  assert.equal(await scene.stores.worker.has(sha256('unwanted')), false)
  scene.state.isRevoked = false
  const link = scene.connect()
  await link.run(jobWith('allowed'), never)
  await link.release(CALLER.session, CALLER.user)
  assert.deepEqual(finishedIn(scene), ['allowed built'])
  await assertBounces(scene, jobWith('released'))
})

test('without the root a slot serves jobs until its lease expires, and reports them later', async () => {
  await using scene = await openScene()
  scene.grant()
  scene.state.isRootAway = true
  for (const name of ['early', 'late']) {
    await scene.connect().run(job(name), never)
    await scene.pass(LEASE_MS / 2)
  }
  await assertBounces(scene, job('expired'))
  assert.equal(scene.worker.finished.length, 0)
  scene.state.isRootAway = false
  await scene.pass(1_000)
  assert.deepEqual(await scene.ended(), ['returned'])
  assert.deepEqual(finishedIn(scene), ['early built', 'late built'])
})

test('a slot ends after its current job if the root recalls it, CPUs are reduced, the userland changes or the node drains', async () => {
  await using scene = await openScene()
  const link = scene.connect()
  const causes: ((attempt: string) => void)[] = [
    (attempt) =>
      scene.order({ limits: [{ attempt, limits: { ...DEFAULT_LIMITS, isRecalled: true } }] }),
    () => [0, undefined].forEach((cpus) => scene.worker.setCpuLimit(cpus)),
    () => void (scene.state.hasUserland = false),
    () => scene.worker.leased.drain(),
  ]
  for (const cause of causes) {
    scene.state.hasUserland = true
    const slot = scene.grant()
    const outcomes = Promise.all(['current', 'queued'].map((name) => link.run(job(name), never)))
    await scene.pass(0)
    cause(slot)
    assert.deepEqual(
      (await outcomes).map(({ kind }) => kind),
      ['built', 'bounced'],
    )
    assert.equal((await scene.ended()).at(-1), 'returned')
  }
})

test('a long direct job streams its log, keeps its lease, and can be killed by the client, the root or the scheduler', async () => {
  await using scene = await openScene()
  const link = scene.connect()
  const slot = scene.grant()
  const aborting = new AbortController()
  const aborted = link.run(job('by-client', ENDLESS), aborting.signal)
  const queued = link.run(job('queued'), never)
  await scene.pass(2 * LEASE_MS)
  assert.deepEqual(await queued, { kind: 'bounced' })
  assert(scene.reports.length < (2 * LEASE_MS) / 2_000, `${scene.reports.length} reports`)
  const running = (): string => scene.reports.at(-1)?.at(-1)?.running?.attempt ?? assert.fail()
  await until('the log grows', () => (scene.worker.liveLog(running())?.sizeBytes() ?? 0) > 0)
  aborting.abort(new Error('not needed'))
  await assert.rejects(aborted, /not needed/)
  await until('the job is reported', () => finishedIn(scene).length === 1)

  const named = link.run(job('by-report', ENDLESS), never)
  await scene.pass(1_000)
  scene.state.cancel = [running()]
  await scene.pass(4_000)
  assert.deepEqual(await named, { kind: 'reported' })

  const preempted = link.run(job('by-granter', ENDLESS), never)
  await scene.pass(0)
  scene.order({ cancel: [slot] })
  assert.deepEqual(await preempted, { kind: 'reported' })
  assert.deepEqual(await scene.ended(), ['cancelled'])
  assert.deepEqual(finishedIn(scene), [
    'by-client cancelled',
    'by-report cancelled',
    'by-granter cancelled',
  ])
  await assertBounces(scene, job('after'))
})

test('a broken client connection drops queued jobs and lets running jobs finish; a failure is reported at once', async () => {
  await using scene = await openScene()
  const link = scene.connect()
  scene.grant()
  const outcomes = Promise.all(['current', 'queued'].map((name) => link.run(job(name), never)))
  await scene.pass(0)
  link.close()
  for (const outcome of await outcomes)
    assert.deepEqual(outcome, { kind: 'lost', mayHaveStarted: true })
  assert.deepEqual(await link.run(job('late'), never), { kind: 'lost', mayHaveStarted: false })
  assert.deepEqual(await scene.connect().run(job('bad', 'exit 3'), never), { kind: 'reported' })
  assert.deepEqual(finishedIn(scene), ['current built', 'bad failed'])
})

test('acceptance checks can refuse a job in a slot', async () => {
  await using scene = await openScene(['/bin/false'])
  scene.grant()
  assert.deepEqual(await scene.connect().run(job('unwelcome'), never), { kind: 'reported' })
  assert.deepEqual(finishedIn(scene), ['unwelcome refused'])
})

test("a client's stream cannot use the slots of another user of its node", async () => {
  await using scene = await openScene()
  scene.grant()
  assert.equal((await scene.connect(undefined, 'bob').run(job('foreign'), never)).kind, 'lost')
  const own = scene.connect(undefined, CALLER.user)
  await own.run(job('own'), never)
  await own.release(CALLER.session, CALLER.user)
  assert.deepEqual(finishedIn(scene), ['own built'])
})

test('a worker asks the client for the inputs that did not fit into the job', async () => {
  await using scene = await openScene()
  scene.grant()
  const inputs: Derivation['inputs'] = {}
  for (const name of 'abcd')
    Object.assign(inputs, { [name]: (await inputsWith(scene, name.repeat(900_000))).inputs['src'] })
  const sent = {
    ...job('count', 'cat $a $b $c $d | wc -c >$out', { inputs }),
    suppliesInputs: true,
  }
  assert.equal((await scene.connect().run(sent, never)).kind, 'built')
  assert.equal(await scene.stores.holder.has(sha256('3600000\n')), true)
})

test('a job that its client can withdraw stays queued until then, and a running one goes on', async () => {
  await using scene = await openScene()
  scene.grant()
  const link = scene.connect()
  await link.run(job('first'), never)
  const { promise: withdrawn, resolve: withdraw } = Promise.withResolvers<void>()
  const ended: string[] = []
  for (const name of ['running', 'queued'])
    void link
      .run({ ...job(name, ENDLESS), withdrawn }, never)
      .then(({ kind }) => ended.push(`${name} ${kind}`))
  await scene.pass(5_000)
  assert.equal(ended.length, 0)
  withdraw()
  await until('an answer has come', () => ended.length > 0)
  await scene.pass(1_000)
  assert.deepEqual([ended, finishedIn(scene)], [['queued bounced'], ['first built']])
})
