/** Tests the line of a summary that says where the inputs came from. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { inputBytesText } from '../../src/views/input-bytes.ts'

test("input bytes: each origin that has bytes is named, and the root's traffic has no direction", () => {
  const none = { peer: 0, mirror: 0, local: 0, root: 0 }
  assert.equal(inputBytesText(none), undefined)
  assert.equal(
    inputBytesText({ ...none, mirror: 512, root: 64 }),
    '512 B from mirrors; the root transferred 64 B for all requests in that time',
  )
})
