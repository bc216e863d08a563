/** The spans that a node sends to a fake trace collector. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { test, type TestContext } from 'node:test'
import { pino } from 'pino'
import { z } from 'zod'
import { TraceExport } from '../../../../src/node/coordinator/driver/trace-export.ts'
import { spanIdOf } from '../../../../src/wire/core/traceparent.ts'
import { until } from '../../../../scripts/cluster.ts'
import { derivation } from '../../../scheduler/samples.ts'
import { log } from '../../../store/support.ts'
import { PullingNode } from '../../../../bench/scheduler/farm/pulling-nodes.ts'
import { turnOver } from '../../../store/support.ts'
import { Bench } from '../../owner-bench.ts'
import { ManualClock } from '../../manual-clock.ts'

const Message = z.object({
  resourceSpans: z.tuple([
    z.object({
      scopeSpans: z.tuple([
        z.object({
          spans: z.array(
            z.object({
              traceId: z.string().length(32),
              spanId: z.string().length(16),
              parentSpanId: z.string().length(16).optional(),
              name: z.string(),
              startTimeUnixNano: z.string().regex(/^\d+$/),
              endTimeUnixNano: z.string().regex(/^\d+$/),
              status: z.object({ code: z.int(), message: z.string().optional() }),
            }),
          ),
        }),
      ]),
    }),
  ]),
})

const Refusal = z.object({ spans: z.int(), problem: z.string() })

/** Answers with each of the statuses in turn, and with 200 after them. */
async function openCollector(t: TestContext, statuses: number[] = [], answer: object = {}) {
  const got: { path: string; authorization: string | undefined; body: string }[] = []
  const server = createServer((request, response) => {
    let body = ''
    request.setEncoding('utf8').on('data', (text: string) => (body += text))
    request.once('end', () => {
      got.push({ path: request.url ?? '', authorization: request.headers.authorization, body })
      response.writeHead(statuses.shift() ?? 200).end(JSON.stringify(answer))
    })
  })
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => server.close())
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return { got, host: `127.0.0.1:${address.port}` }
}

/** A request of two jobs, of which the first fails. */
async function endedRequest(bench: Bench, traceparent?: string) {
  const self = { peerId: 'root', name: 'root' }
  new PullingNode(
    { owner: bench.owner, outcome: 'failed', messages: 'objects', cpus: 1, self },
    'ci-a',
  ).start()
  await bench.submit('site', [derivation('lib'), derivation('app', { after: ['lib'] })])
  const [request] = bench.owner.scheduler.state.requests.values()
  assert(request !== undefined)
  while (request.state === 'active') {
    bench.clock.step(2_000)
    await turnOver()
  }
  return { ...request, wire: { ...request.wire, ...(traceparent && { traceparent }) } }
}

test("trace-export: a request is a span in its user's trace, with its attempts as children", async (t) => {
  await using bench = await Bench.open()
  const collector = await openCollector(t)
  const deps = { clock: bench.clock, log, name: 'root', version: '1' }
  await using traces = new TraceExport(deps, `http://ann:se%20cret@${collector.host}/`)
  const request = await endedRequest(bench, `00-${'a'.repeat(32)}-${'b'.repeat(16)}-01`)
  traces.take(bench.owner, request, 'root')
  // A request may be reported again when later details arrive.
  traces.take(bench.owner, request, 'root')
  await until('the spans', async () => {
    bench.clock.step(1)
    return collector.got[0]
  })
  const [first] = collector.got
  assert(first !== undefined)
  const { path, authorization, body } = first
  assert.deepEqual(
    [path, authorization],
    ['/v1/traces', `Basic ${Buffer.from('ann:se cret').toString('base64')}`],
  )
  const { spans } = Message.parse(JSON.parse(body)).resourceSpans[0].scopeSpans[0]
  const [root] = spans
  assert.deepEqual(
    [root?.name, root?.parentSpanId, root?.spanId, root?.status.code],
    ['site', 'b'.repeat(16), spanIdOf(request.wire.id), 2],
  )
  assert(spans.every(({ traceId }) => traceId === 'a'.repeat(32)))
  const run = spans.find(({ name }) => name === 'lib')
  assert.deepEqual([run?.parentSpanId, run?.status.code], [root?.spanId, 2])
  const below = spans.filter(({ parentSpanId }) => parentSpanId === run?.spanId)
  assert.deepEqual(
    below.map(({ name }) => name),
    ['fetch', 'build', 'upload'],
  )
  await until('the count', async () => (traces.counts.sent === spans.length ? true : undefined))
  assert.equal(collector.got.length, 1)
})

test('trace-export: retries after 429 and 5xx, but not after 400', async (t) => {
  await using bench = await Bench.open()
  const request = await endedRequest(bench)
  const clock = new ManualClock()
  const deps = { clock, log: pino({ level: 'silent' }), name: 'root', version: '1' }
  const send = async (statuses: number[]) => {
    const { got, host } = await openCollector(t, statuses)
    await using traces = new TraceExport(deps, `http://${host}/v1/traces`)
    traces.take(bench.owner, request, 'root')
    await until('an end', async () => {
      clock.step(30_000)
      return traces.counts.sent + traces.counts.dropped > 0 ? true : undefined
    })
    return [got.length, traces.counts.sent > 0]
  }
  assert.deepEqual(await send([503, 429]), [3, true])
  assert.deepEqual(await send([400]), [1, false])
  assert.deepEqual(await send([500, 500, 500, 500]), [4, false])
})

test("trace-export: rejected spans are logged with the collector's message and not counted as sent", async (t) => {
  await using bench = await Bench.open()
  const request = await endedRequest(bench)
  const refusal = async (statuses: number[], answer: object) => {
    const { host } = await openCollector(t, statuses, answer)
    const lines: string[] = []
    const logged = pino({ level: 'warn' }, { write: (line) => void lines.push(line) })
    const deps = { clock: bench.clock, log: logged, name: 'root', version: '1' }
    await using traces = new TraceExport(deps, `http://${host}`)
    traces.take(bench.owner, request, 'root')
    await until('a refusal', async () => {
      bench.clock.step(1)
      return lines[0]
    })
    const { spans, problem } = Refusal.parse(JSON.parse(lines.join()))
    assert.equal(traces.counts.dropped, spans)
    return { spans, problem, isSent: traces.counts.sent > 0 }
  }
  const partialSuccess = { rejectedSpans: '2', errorMessage: 'too old' }
  const some = await refusal([200], { partialSuccess })
  assert.deepEqual(some, { spans: 2, problem: 'too old', isSent: true })
  const all = await refusal([401], { code: 16, message: 'no key' })
  assert.deepEqual([all.problem, all.isSent], ['it answers 401: no key', false])
})
