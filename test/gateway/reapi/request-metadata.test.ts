/** Parsing of the RequestMetadata header. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encode, submessage, set, text } from '../../../src/gateway/grpc/protobuf.ts'
import { REAPI_PACKAGE } from '../../../src/gateway/reapi/messages.ts'
import { parseClientMetadata } from '../../../src/gateway/reapi/request-metadata.ts'

const callerIn = (metadata: Uint8Array) =>
  parseClientMetadata({
    [`${REAPI_PACKAGE}.requestmetadata-bin`]: Buffer.from(metadata).toString('base64'),
  })

test('reapi: an action is named by its label and mnemonic, and only Bazel before 5.2 is limited to ASCII', () => {
  const named = (version: string) =>
    callerIn(
      encode(
        set(submessage(1), encode(set(text(1), 'bazel'), set(text(2), version))),
        set(text(5), 'CppCompile'),
        set(text(6), '//ü:a'),
      ),
    )
  const { request, derivation, makesDirectories, cancelsByCall } = named('4.2.3')
  assert.deepEqual([request, derivation], ['//ü:a (CppCompile)', 'CppCompile'])
  assert.deepEqual([makesDirectories, cancelsByCall], [true, false])
  assert.deepEqual(
    ['', '4.2.3', '5.1.1', '5.2.0', '6.0.0', '10.0.0'].map((one) => named(one).isAsciiOnly),
    [true, true, true, false, false, false],
  )
})

test('reapi: a label in action_id, as the Please build system sends it, names the request', () => {
  const named = (id: string) =>
    callerIn(encode(set(submessage(1), encode(set(text(1), 'please'))), set(text(2), id))).request
  assert.equal(named('//src:lua'), '//src:lua')
  assert.equal(named('ab'.repeat(32)), 'action')
})

test('reapi: a malformed metadata header is ignored', () => {
  const unnamed = parseClientMetadata({})
  assert.equal(unnamed.request, 'action')
  for (const damaged of ['ff', '0a02ffff', '2a0fff'])
    assert.deepEqual(callerIn(Buffer.from(damaged, 'hex')), unnamed, damaged)
})
