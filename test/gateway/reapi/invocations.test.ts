/** How an invocation's jobs are batched, and when its request is closed. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { MeshError } from '../../../src/base/errors.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { InvocationTracker } from '../../../src/gateway/reapi/invocations.ts'
import { parseClientMetadata } from '../../../src/gateway/reapi/request-metadata.ts'
import { inProcessJobApi } from '../../../src/gateway/reapi/job-port.ts'
import type { GatewayRequestApi } from '../../../src/gateway/requests.ts'
import { queuedRequestView } from '../../../src/node/coordinator/uplink/waiting-requests.ts'
import { Submission } from '../../../src/wire/api/api.ts'
import { BuildReportRequest } from '../../../src/wire/jobs/build-report.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { derivation, requestWire } from '../../scheduler/samples.ts'
import { invocationHeaders } from './remote-client.ts'

/** Starts an invocation in a fake mesh that accepts every job except `bad`, and finishes none. */
function start() {
  const clock = new ManualClock()
  const parts: string[][] = []
  const areLast: boolean[] = []
  const requests: GatewayRequestApi = {
    async submitPart(_id, submission) {
      const { graph, partOf } = Submission.parse(submission)
      parts.push(graph.wanted)
      if (graph.wanted.includes('bad')) throw new MeshError('MESH0211', 'too large')
      const view = queuedRequestView(requestWire('build', graph.derivations), {
        nowWallMs: 0,
        notice: '',
      })
      const body = JSON.stringify({ ...view, id: partOf, accepted: 'owned', isOpen: true })
      return { status: 200, body }
    },
    async ask(_path, body = '') {
      areLast.push(BuildReportRequest.parse(JSON.parse(body)).isLast)
      return { status: 200, body: '{}' }
    },
    // oxlint-disable-next-line require-yield
    async *events(_id, signal) {
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
    },
    submit: () => assert.fail(),
    cancel: () => assert.fail(),
    log: () => assert.fail(),
    announce: () => assert.fail(),
  }
  const invocations = new InvocationTracker({ clock, random: systemRandom() })
  const connection = { destroyed: false, once: () => undefined }
  const call = (user = 'ann') =>
    invocations.of(user, parseClientMetadata(invocationHeaders('x')), connection)
  const invocation = call()
  assert(invocation !== undefined)
  const queue = invocation.queueFor(requests, { priority: 50, replacesCached: false })
  const job = { title: '', signal: new AbortController().signal }
  const events = { onAccepted: () => undefined, onRunning: () => undefined }
  const run = (name: string) =>
    queue.run({ ...job, ...events, derivation: derivation(name) }, inProcessJobApi(requests))
  return { clock, parts, areLast, invocation, call, run }
}

test('reapi: jobs are submitted in batches, and a rejected job does not fail the others', async () => {
  const { parts, run } = start()
  for (const name of ['a', 'b']) void run(name)
  await assert.rejects(run('bad'), { code: 'MESH0211' })
  assert.deepEqual(parts, [['a', 'b', 'bad'], ['a'], ['b'], ['bad']])
})

test('reapi: a request stays open during a long action, and closes after an idle timeout', async () => {
  const { clock, areLast, invocation, call, run } = start()
  assert.notEqual(call('bob'), invocation)
  {
    using _ = invocation.hold()
    void run('a')
    await setImmediate()
    for (let seconds = 0; seconds < 600; seconds += 5) clock.step(5_000)
    assert.deepEqual(
      areLast,
      Array.from({ length: 120 }, () => false),
    )
  }
  clock.step(29_000)
  assert.equal(call(), invocation)
  clock.step(29_000)
  assert(!areLast.includes(true))
  clock.step(2_000)
  clock.step(60_000)
  assert.equal(areLast.indexOf(true), areLast.length - 1)
  assert.notEqual(call(), invocation)
})
