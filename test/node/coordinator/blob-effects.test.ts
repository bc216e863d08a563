/** Copies and checks for the scheduler: whichever way there is, and an event at the end whatever happens. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { BlobEffects } from '../../../src/node/coordinator/blobs/blob-effects.ts'
import { Carrier, type Carry } from '../../../src/node/coordinator/blobs/carry.ts'
import type { Event } from '../../../src/scheduler/state/events.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import { fileEntry } from '../../scheduler/samples.ts'
import { log, StepClock, turnOver } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'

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
  /** What a call answers; one that is not here never does. */
  answers = new Map<string, boolean | Error>()
  held = new Map<string, readonly Digest[] | Error | 'silent'>()
  /** Who was asked what it has. */
  readonly asked: string[] = []
  readonly recordOf = (peerId: string) => (this.connected.has(peerId) ? record(peerId) : undefined)
  readonly effects = new BlobEffects({
    clock: this.clock,
    log,
    apply: (event) => this.events.push(event),
    recordOf: this.recordOf,
    replicator: replicatorOn(this.clock),
    carrier: new Carrier({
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

  #carry(peerId: string, call: Carry, signal: AbortSignal) {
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

  /** No way leads from those who are there to the store. */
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

test('blob-effects: a store that reaches one who has it gets it', async () => {
  const bench = new Bench()
  bench.answers.set('s1 pulls from w1,w2', true)
  bench.copy()
  assert.deepEqual(await bench.ended(), DONE)
  assert.deepEqual([bench.calls.length, bench.copied], [1, ['s1']])
})

test('blob-effects: a store that reaches nobody is offered it by those who reach the store', async () => {
  const bench = new Bench()
  bench.answers.set('s1 pulls from w1,w2', false)
  bench.answers.set('w1 pushes to s1', new Error('no route'))
  bench.answers.set('w2 pushes to s1', true)
  bench.copy()
  assert.deepEqual(await bench.ended(), DONE)
})

test('blob-effects: when there is no way the event says what was tried', async () => {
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
  'what none of those has who should is lost': { prepare() {}, isLost: true },
  'who is away may have it': { prepare: ({ connected }) => connected.delete('w1'), isLost: false },
  'who is busy may have it': {
    prepare: ({ held }) => held.set('w2', new MeshError('MESH0303', 'busy')),
    isLost: false,
  },
}))
  test(`blob-effects: ${what}`, async () => {
    const bench = new Bench()
    prepare(bench)
    bench.refuse()
    bench.copy()
    const event = await bench.ended()
    assert(event.type === 'copied' && !event.ok)
    assert.deepEqual([...event.lost], isLost ? [digest] : [])
  })

test('blob-effects: who does not answer may have it, and is waited for for a minute', async () => {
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

test('blob-effects: where no request waits for the copy nobody reads what he has to say what is lost', async () => {
  const bench = new Bench()
  bench.refuse()
  bench.copy({ isAwaited: false })
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.deepEqual([bench.asked, event.lost.size], [[], 0])
})

test('blob-effects: a copy that hangs is given up', async () => {
  const bench = new Bench()
  bench.copy()
  await turnOver()
  bench.clock.step(600_000)
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.match(event.message, /not copied within 10 min/)
})

test('blob-effects: a store that is gone ends the copy at once', async () => {
  const bench = new Bench()
  bench.connected.delete('s1')
  bench.copy()
  const event = await bench.ended()
  assert(event.type === 'copied' && !event.ok)
  assert.deepEqual(bench.calls, [])
})

test('blob-effects: nothing is told once the node stops', async () => {
  const bench = new Bench()
  bench.copy()
  await turnOver()
  bench.effects[Symbol.dispose]()
  for (let turn = 0; turn < 10; turn += 1) await turnOver()
  assert.deepEqual(bench.events, [])
})

test('blob-effects: who does not answer a check does not have it', async () => {
  const bench = new Bench()
  bench.held.set('w1', [digest])
  bench.held.set('w2', new Error('connection lost'))
  bench.effects.check('a-1', [{ entry, peers: ['w1', 'w2', 's1'] }])
  const event = await bench.ended()
  assert(event.type === 'checked')
  assert.deepEqual([...event.held], [[digest, ['w1']]])
})
