/** Requests that are being forwarded to the coordinator. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import { openOutbox } from '../../../../src/node/coordinator/uplink/outbox.ts'
import { OutgoingRequests } from '../../../../src/node/coordinator/uplink/outgoing-requests.ts'
import { derivation, requestWire } from '../../../scheduler/samples.ts'
import { temporaryDirectory } from '../../../store/support.ts'
import { ManualClock } from '../../manual-clock.ts'

test('outgoing requests: a request does not wait for the response to an earlier one', async () => {
  using place = temporaryDirectory()
  const { promise: isAnswered, resolve: answer } = Promise.withResolvers<void>()
  const handed: string[] = []
  const clock = new ManualClock()
  await using outgoing = new OutgoingRequests({
    clock,
    log: pino({ level: 'silent' }),
    outbox: await openOutbox({ directory: place.path }),
    local: { ownsRequest: () => false, submit: () => Promise.reject(new Error('not here')) },
    answersFor: () => false,
    isReached: () => true,
    handOver: async ({ graph }) => {
      handed.push(graph.name)
      if (graph.name === 'first') await isAnswered
      return { peerId: 'root', name: 'root' }
    },
    ask: () => Promise.reject(new Error('nothing is asked')),
  })
  const turn = () => new Promise((resolve) => void setImmediate(resolve))
  const first = outgoing.send(requestWire('first', [derivation('a')]))
  while (handed.length === 0) await turn()
  const second = outgoing.send(requestWire('second', [derivation('b')]))
  await second
  assert.deepEqual(handed, ['first', 'second'])
  assert.equal(outgoing.waiting.size, 0, 'its owner has it')
  clock.step(100)
  while (outgoing.waiting.size === 0) await turn()
  answer()
  await first
  assert.equal(outgoing.waiting.size, 0)
})
