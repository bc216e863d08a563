/** Hedging when a firewall drops the requests to a source. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { BlobSource } from '../../../src/store/blob-source.ts'
import { hedgedQuery } from '../../../src/store/fetch/hedge.ts'
import { SourceHealth } from '../../../src/store/fetch/source-health.ts'
import { SOURCE_LACKS_BLOB, SourceQueue } from '../../../src/store/fetch/source-queue.ts'
import { never, random, StepClock, turnOver } from '../support.ts'
import { ManualClock } from '../../node/manual-clock.ts'

const blocked = (name: string): BlobSource => ({
  name,
  kind: 'peer',
  fetch: async () => undefined,
  isBlocked: async () => true,
})

test('hedge: all firewalled sources are tried without a hedging delay', async () => {
  const health = new SourceHealth({ random })
  const answer = await hedgedQuery(
    { clock: new StepClock(), health },
    new SourceQueue({ health }, [async () => ['a', 'b', 'c'].map(blocked)]),
    ({ name }) => (name === 'c' ? Promise.resolve(name) : new Promise<string>(() => undefined)),
    { signal: never, limitMs: () => 5_000 },
  )
  assert.equal(answer?.[0], 'c')
})

test('hedge: a fetch falls back to an intermediate node when the last reachable source reports a miss late', async () => {
  const health = new SourceHealth({ random })
  const miss = Promise.withResolvers<undefined>()
  const findRelay = async () => {
    if (sourceQueue.results.get('store') === SOURCE_LACKS_BLOB) return [blocked('relay')]
    setImmediate(() => miss.resolve(undefined))
    return []
  }
  const sources = ['holder', 'store'].map(blocked)
  const sourceQueue: SourceQueue = new SourceQueue(
    { health },
    [async () => sources],
    new Map(),
    findRelay,
  )
  const answers: Record<string, Promise<string | undefined>> = {
    holder: new Promise(() => undefined),
    store: miss.promise,
    relay: Promise.resolve('relayed'),
  }
  const answer = await hedgedQuery(
    { clock: new StepClock(), health },
    sourceQueue,
    ({ name }) => answers[name],
    { signal: never, limitMs: () => 5_000 },
  )
  assert.equal(answer?.[0], 'relayed')
})

test('hedge: a download with a delay of its own asks no second source before that', async () => {
  const [clock, health] = [new ManualClock(), new SourceHealth({ random })]
  const sources = ['a', 'b'].map((name) => ({ ...blocked(name), isBlocked: async () => false }))
  const asked: string[] = []
  const answer = hedgedQuery(
    { clock, health, hedgeMs: 2_000 },
    new SourceQueue({ health }, [async () => sources]),
    ({ name }) =>
      asked.push(name) > 1 ? Promise.resolve(name) : new Promise<string>(() => undefined),
    { signal: never, limitMs: () => 5_000 },
  )
  await turnOver()
  clock.step(1_999)
  await turnOver()
  assert.deepEqual(asked, ['a'])
  clock.step(1)
  assert.equal((await answer)?.[0], 'b')
})

test('hedge: the link to a holder is used only once its open HTTP port has failed', async () => {
  const health = new SourceHealth({ random })
  const http: BlobSource = { name: 'http', kind: 'peer', fetch: async () => undefined }
  const link = { ...http, name: 'link', direct: { source: http, isListening: () => true } }
  const other = { ...http, name: 'other' }
  const next = (queue: SourceQueue) => queue.next(() => 0).then((source) => source?.name)
  const queue = new SourceQueue({ health }, [async () => [link, http], async () => [other]])
  assert.deepEqual(
    [await next(queue), await next(queue), await next(queue)],
    ['http', 'other', undefined],
  )
  queue.outrun(http)
  assert.deepEqual([await next(queue), await next(queue)], ['http', undefined])
  queue.note(http, 'stalled')
  assert.equal(await next(queue), 'link')
  // Later downloads do not wait for the same failure.
  health.note(http, 'stalled', 0)
  assert.equal(await next(new SourceQueue({ health }, [async () => [http, link]])), 'link')
})
