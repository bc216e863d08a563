/** Tests the job queue's submissions, and its results for each order of responses, events and cancellations. */
import assert from 'node:assert/strict'
import { addAbortSignal, PassThrough } from 'node:stream'
import { test } from 'node:test'
import { setImmediate as turn } from 'node:timers/promises'
import { MeshError, messageOf } from '../../src/base/errors.ts'
import { systemRandom } from '../../src/base/random.ts'
import { JobQueue, type QueueOptions } from '../../src/jobs/job-queue.ts'
import type { JobApi, Part } from '../../src/jobs/port.ts'
import type { Event } from '../../src/wire/api/api.ts'
import { BuildReportRequest } from '../../src/wire/jobs/build-report.ts'
import { ManualClock } from '../node/manual-clock.ts'
import { derivation } from '../scheduler/samples.ts'

type Response = Awaited<ReturnType<JobApi['submit']>>

const at = new Date(0).toISOString()
const OPEN = { id: 'r-1', isOpen: true, accepted: 'owned' } as const
const ROOT_WAIT_MS = 2_000
const GATHER_MS = 100

/** Opens a queue whose root is played by the test. */
function open(options: Partial<QueueOptions> = {}) {
  const clock = new ManualClock()
  const parts: Part[] = []
  const unanswered: PromiseWithResolvers<Response>[] = []
  const calls: string[] = []
  const streams = new Map<string, PassThrough>()
  const api: JobApi = {
    submit(_id, part) {
      const response = Promise.withResolvers<Response>()
      parts.push(part)
      unanswered.push(response)
      return response.promise
    },
    cancel: async (id) => calls.push(`cancel ${id}`),
    async get(path) {
      calls.push(path)
      return []
    },
    post: async (path, body) =>
      calls.push(
        `${BuildReportRequest.parse(body).isLast ? 'close' : 'report'} ${path.split('/')[3]}`,
      ),
    events(id, signal) {
      const stream = addAbortSignal(signal, new PassThrough({ objectMode: true }))
      streams.set(id, stream)
      return stream
    },
  }
  const counts = { localHit: 0, remoteHit: 0, remote: 0, local: 0, failed: 0 }
  const queue = new JobQueue({ clock, random: systemRandom() }, api, {
    id: OPEN.id,
    priority: 0,
    replacesCached: false,
    areJobsPure: true,
    waitPolicy: { waitMs: () => ROOT_WAIT_MS, error: () => new Error('no root') },
    group: {
      title: 'make',
      share: undefined,
      report: () => ({ counts, misses: [], local: [], slowest: [], failed: [] }),
      mayContinue: () => false,
    },
    ...options,
  })
  /** The node that built each ended job, or its error. */
  const ended: Record<string, string | null> = {}
  const aborts = new Map<string, AbortController>()
  const emit = (event: Event): Promise<void> => {
    streams.get(OPEN.id)?.write(event)
    return turn()
  }
  return {
    queue,
    parts,
    calls,
    streams,
    counts,
    ended,
    emit,
    sent: () => parts.map(({ graph }) => graph.derivations.map(({ name }) => name).join()),
    run(...names: string[]): Promise<void> {
      for (const name of names) {
        const abort = new AbortController()
        aborts.set(name, abort)
        queue.run({ derivation: derivation(name), title: name, signal: abort.signal }, api).then(
          ({ node }) => (ended[name] = node),
          (error: unknown) => (ended[name] = messageOf(error)),
        )
      }
      return turn()
    },
    abort: (name: string) => aborts.get(name)?.abort(new Error('aborted')),
    respond(response: Response | Error = OPEN): Promise<void> {
      const call = unanswered.shift() ?? assert.fail('no part is in flight')
      if (response instanceof Error) call.reject(response)
      else call.resolve(response)
      return turn()
    },
    finish: (name: string, node: string) =>
      emit({
        type: 'results',
        at,
        results: [{ name, node, job: 'j-1', cached: false, buildMs: 1, outputs: {} }],
      }),
    step(ms: number): Promise<void> {
      clock.step(ms)
      return turn()
    },
  }
}

async function openWithJobs(names: readonly string[], options?: Partial<QueueOptions>) {
  const build = open(options)
  await build.run(...names)
  await build.respond()
  return build
}

test('job queue: jobs that arrive during a submission share the next part, and each gets its own result', async () => {
  const build = open()
  for (const name of ['a', 'b', 'c']) await build.run(name)
  assert.deepEqual(build.sent(), ['a'])
  await build.respond()
  assert.deepEqual(build.sent(), ['a', 'b,c'])
  await build.respond()
  await build.finish('c', 'w2')
  await build.finish('a', 'w1')
  assert.deepEqual(build.ended, { a: 'w1', c: 'w2' })
})

test('job queue: a result may overtake the response to its part', async () => {
  const build = await openWithJobs(['a'])
  await build.run('b')
  await build.finish('b', 'w1')
  await build.respond()
  assert.deepEqual(build.ended, { b: 'w1' })
})

test('job queue: a job that the root rejects does not fail the others of its part', async () => {
  const build = open()
  await build.run('bad', 'good')
  await build.respond(new Error('invalid'))
  await build.respond(new Error('invalid'))
  await build.respond()
  await build.finish('good', 'w1')
  assert.deepEqual(build.sent(), ['bad,good', 'bad', 'good'])
  assert.deepEqual(build.ended, { bad: 'invalid', good: 'w1' })
})

test('job queue: a part fails as a whole if the root is offline', async () => {
  const build = open()
  const error = new MeshError('MESH0120', 'offline')
  await build.run('a', 'b')
  await build.respond(error)
  assert.deepEqual(build.sent(), ['a,b'])
  assert.deepEqual(build.ended, { a: messageOf(error), b: messageOf(error) })
})

test('job queue: later jobs follow the root into a new request', async () => {
  const build = open()
  await build.run('a')
  await build.respond({ ...OPEN, id: 'r-2' })
  await build.run('b')
  assert.deepEqual(
    build.parts.map(({ partOf }) => partOf),
    ['r-1', 'r-2'],
  )
})

test('job queue: jobs go into a new request if another process has cancelled theirs', async () => {
  const build = open()
  await build.run('a')
  await build.respond({ ...OPEN, state: 'cancelled' })
  assert.deepEqual(build.sent(), ['a', 'a'])
  assert.notEqual(build.parts[1]?.partOf, OPEN.id)
})

test('job queue: a job that is aborted in the queue is never sent', async () => {
  const build = open()
  await build.run('a')
  await build.run('b', 'c')
  build.abort('b')
  await build.respond()
  assert.deepEqual(build.sent(), ['a', 'c'])
  assert.deepEqual(build.ended, { b: 'aborted' })
})

test('job queue: only the abort of the last job cancels the request', async () => {
  const build = await openWithJobs(['a', 'b'])
  build.abort('a')
  await build.step(GATHER_MS)
  assert.deepEqual(build.calls.splice(0), ['/api/jobs?request=r-1&name=a'])
  build.abort('b')
  await build.step(GATHER_MS)
  assert.deepEqual(build.calls, ['cancel r-1'])
})

test('job queue: a build that aborts its jobs after a failure is closed, not cancelled', async () => {
  const build = await openWithJobs(['a'])
  build.counts.failed = 1
  build.abort('a')
  await build.step(GATHER_MS)
  assert.deepEqual(build.calls, ['close r-1'])
})

test('job queue: a cancellation also reaches the request of a part in flight', async () => {
  const build = open()
  await build.run('a')
  await build.queue.cancel(new Error('interrupted'))
  await build.respond()
  assert.deepEqual([build.ended, build.calls], [{ a: 'interrupted' }, ['cancel r-1']])
})

test('job queue: jobs fail if their event stream ends early', async () => {
  const build = await openWithJobs(['a'])
  build.streams.get(OPEN.id)?.end()
  await turn()
  assert.match(build.ended['a'] ?? '', /the events of r-1 ended early/)
})

test('job queue: a long outage of the root fails all jobs, and cancels those that must not run twice', async () => {
  for (const areJobsPure of [true, false]) {
    const build = await openWithJobs(['a'], { areJobsPure })
    await build.emit({ type: 'notice', at, text: '', root: 'lost' })
    await build.step(ROOT_WAIT_MS - 1)
    assert.deepEqual(build.ended, {})
    await build.step(1)
    assert.deepEqual(
      [build.ended, build.calls],
      [{ a: 'no root' }, areJobsPure ? [] : ['cancel r-1']],
    )
  }
})

test('job queue: reports keep the request open until the queue closes', async () => {
  const build = await openWithJobs(['a'])
  await build.step(10_000)
  await build.queue.close()
  await build.step(10_000)
  assert.deepEqual(build.calls, ['report r-1', 'report r-1', 'close r-1'])
  assert.deepEqual(build.ended, { a: 'the build has ended' })
})
