/** The coordinator's response to a submission. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { submitResponseOf } from '../../../../src/node/coordinator/calls/submit-response.ts'
import { encodeObject } from '../../../../src/wire/codec/cbor.ts'
import { SubmitResponse, REQUEST_VIEW_CHARS_MAX } from '../../../../src/wire/work/work-messages.ts'
import { derivation, peerOf, requestId } from '../../../scheduler/samples.ts'
import { World } from '../../../scheduler/world.ts'
import { requestView } from '../../../../src/scheduler/explain/request-view.ts'

test('coordinator response: a request view that is too long for the message is omitted', () => {
  const world = new World()
  world.submit('r', [derivation('a')])
  const { scheduler } = world
  const request = scheduler.state.requests.get(requestId('r'))
  assert(request !== undefined)
  const view = requestView(scheduler, request, 'root', { nowMs: 0, wallMs: 0, ownBlobBytes: 0 })
  const self = { name: 'root', peerId: peerOf('root') }
  assert.deepEqual(JSON.parse(submitResponseOf(self, view).request ?? ''), view)
  const long = submitResponseOf(self, { ...view, notices: ['x'.repeat(REQUEST_VIEW_CHARS_MAX)] })
  assert.deepEqual(long, self)
  assert.notEqual(encodeObject(SubmitResponse, long).byteLength, 0)
})
