/** The scheduler's copy and check effects try every route, and always end with an event. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../../src/base/errors.ts'
import { BlobEffectRunner } from '../../../../src/node/coordinator/blobs/blob-effects.ts'
import {
  RemoteBlobCopier,
  type CopyCommand,
} from '../../../../src/node/coordinator/blobs/blob-copier.ts'
import type { Event } from '../../../../src/scheduler/state/events.ts'
import type { Digest } from '../../../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../../../src/wire/trust/peer-record.ts'
import { fileEntry } from '../../../scheduler/samples.ts'
import { log, StepClock, turnOver } from '../../../store/support.ts'
import { replicatorOn } from '../../../support/replicator.ts'

const record = (peerId: string): PeerRecord => ({
  peerId,
  name: peerId,
  roles: ['store'],
  addresses: [],
  http: null,
})
const entry = fileEntry('output')
assert(entry.kind !== 'symlink')
const { digest } = entry

const DONE = { type: 'copied', copy: 'c-1', ok: true, message: '', lost: new Set() }

const never = (signal: AbortSignal): Promise<never> =>
  new Promise((_resolve, reject) => {
    signal.addEventListener('abort', () => reject(signal.reason), { once: true })
  })

class Bench {
  readonly clock = new StepClock()
  readonly events: Event[] = []
  readonly calls: string[] = []
  readonly copied: string[] = []
  readonly connected = new Set(['s1', 'w1', 'w2'])
  /** The response to each call. Unlisted calls hang. */
  answers = new Map<string, boolean | Error>()
  held = new Map<string, readonly Digest[] | Error | 'silent'>()
  /** The nodes that received a check. */
  readonly asked: string[] = []
  readonly recordOf = (peerId: string) => (this.connected.has(peerId) ? record(peerId) : undefined)
  readonly effects = new BlobEffectRunner({
    clock: this.clock,
    log,
    apply: (event) => this.events.push(event),
    recordOf: this.recordOf,
    replicator: replicatorOn(this.clock),
    copier: new RemoteBlobCopier({
      recordOf: this.recordOf,
      providersOf: () => ['w2', 'away'],
      onCopied: (_, peerId) => this.copied.push(peerId),
      carry: (peerId, call, signal) => this.#carry(peerId, call, signal),
    }),
    check: async (peerId, _, signal) => {
      this.asked.push(peerId)
      const held = this.held.get(peerId) ?? []
      if (held === 'silent') return never(signal)
      if (held instanceof Error) throw held
      return { held: [...held] }
    },
  })

  #carry(peerId: string, call: CopyCommand, signal: AbortSignal) {
    const what =
      call.method === 'pull'
        ? `${peerId} pulls from ${call.from.map(({ name }) => name).join()}`
        : `${peerId} pushes to ${call.to.name}`
    this.calls.push(what)
    const answer = this.answers.get(what)
    if (answer instanceof Error) return Promise.reject(answer)
    if (answer !== undefined)
      return Promise.resolve({ ok: answer, bytes: 1, message: answer ? '' : 'refused' })
    return never(signal)
  }

  copy({ isAwaited = true } = {}): void {
    this.effects.copy({ id: 'c-1', entries: [entry], from: ['w1'], to: 's1', isAwaited })
  }

  /** Makes every pull and push between the connected workers and the store node fail. */
  refuse(): void {
    const there = ['w1', 'w2'].filter((name) => this.connected.has(name))
    this.answers.set(`s1 pulls from ${there.join()}`, false)
    for (const name of there) this.answers.set(`${name} pushes to s1`, false)
  }

  async ended(): Promise<Event> {
    for (let turn = 0; turn < 100 && this.events.length === 0; turn += 1) await turnOver()
    const [event] = this.events
    assert(event !== undefined, 'an event came')
    return event
  }
}

test('blob-effects: a store node pulls a blob from a reachable holder', async () => {
  const bench = new Bench()
  bench.answers.set('s1 pulls from w1,w2', true)
  bench.copy()
  assert.deepEqual(await bench.ended(), DONE)
  assert.deepEqual([bench.calls.length, bench.copied], [1, ['s1']])
})

test('blob-effects: holders push a blob if the store node cannot pull it', async () => {
  const bench = new Bench()
  bench.answers.set('s1 pulls from w1,w2', false)
  bench.answers.set('w1 pushes to s1', new Error('no route'))
  bench.answers.set('w2 pushes to s1', true)
  bench.copy()
  assert.deepEqual(await bench.ended(), DONE)
})

test('blob-effects: a failed copy reports every route that was tried', async () => {
  const bench = new Bench()
  bench.held.set('w2', [digest])
  bench.answers.set('s1 pulls from w1,w2', false)
  bench.answers.set('w1 pushes to s1', new Error('no route'))
  bench.answers.set('w2 pushes to s1', false)
  bench.copy()
  assert.deepEqual(await bench.ended(), {
    type: 'copied',
    copy: 'c-1',
    ok: false,
    message: 'pull at s1: refused; push at w1: no route; push at w2: refused',
    lost: new Set(),
  })
  assert.deepEqual(bench.copied, [])
})

for (const [what, { prepare, isLost }] of Object.entries<{
  readonly prepare: (bench: Bench) => void
  readonly isLost: boolean
}>({
  'a blob that all its listed holders lack is lost': { prepare() {}, isLost: true },
  'a blob with an offline holder is not lost': {
    prepare: ({ connected }) => connected.delete('w1'),
    isLost: false,
  },
  'a blob with a busy holder is not lost': {
    prepare: ({ held }) => held.set('w2', new MeshError('MESH0303', 'busy')),
    isLost: false,
  },
}))
  test(`blob-effects: after a failed copy, ${what}`, async () => {
    const bench = new Bench()
    prepare(bench)
    bench.refuse()
    bench.copy()
    const event = await bench.ended()
    assert(event.type === 'copied' && !event.ok)
    assert.deepEqual([...event.lost], isLost ? [digest] : [])
  })

test("blob-effects: a blob is not declared lost when its holder's check times out after a minute", async () => {
  const bench = new Bench()
  bench.held.set('w1', 'silent')
  bench.refuse()
  bench.copy()
  while (bench.asked.length < 2) await turnOver()
  bench.clock.step(60_000)
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.equal(event.lost.size, 0)
})

test('blob-effects: after a failed background copy, the source nodes are not asked whether they still have the blob', async () => {
  const bench = new Bench()
  bench.refuse()
  bench.copy({ isAwaited: false })
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.deepEqual([bench.asked, event.lost.size], [[], 0])
})

test('blob-effects: a hung copy times out after ten minutes', async () => {
  const bench = new Bench()
  bench.copy()
  await turnOver()
  bench.clock.step(600_000)
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.match(event.message, /not copied within 10 min/)
})

test('blob-effects: a copy to a disconnected store node fails at once', async () => {
  const bench = new Bench()
  bench.connected.delete('s1')
  bench.copy()
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.deepEqual(bench.calls, [])
})

test('blob-effects: no event is emitted after disposal', async () => {
  const bench = new Bench()
  bench.copy()
  await turnOver()
  bench.effects[Symbol.dispose]()
  for (let turn = 0; turn < 10; turn += 1) await turnOver()
  assert.deepEqual(bench.events, [])
})

test('blob-effects: a node that fails to answer whether it has a blob is not counted as having it', async () => {
  const bench = new Bench()
  bench.held.set('w1', [digest])
  bench.held.set('w2', new Error('connection lost'))
  bench.effects.check('a-1', [{ entry, peers: ['w1', 'w2', 's1'] }])
  const event = await bench.ended()
  assert(event.type === 'checked')
  assert.deepEqual([...event.held], [[digest, ['w1']]])
})
