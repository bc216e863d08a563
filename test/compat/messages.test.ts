/** Fields that older nodes omit are filled in where a message is parsed. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { ReceivedCacheStamp } from '../../src/wire/api/api.ts'

test("compat: an older root's stamp stands for the fields that it omits, but not for null", () => {
  assert.deepEqual(ReceivedCacheStamp.parse({ stamp: 's' }), {
    stamp: 's',
    invalidations: 's',
    hosts: ['s'],
  })
  const ofStandIn = { stamp: 's', invalidations: null, hosts: null }
  assert.deepEqual(ReceivedCacheStamp.parse(ofStandIn), ofStandIn)
})
