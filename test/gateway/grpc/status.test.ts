/** Conversion of errors to gRPC statuses. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { grpcErrorOf, STATUS } from '../../../src/gateway/grpc/status.ts'

test("grpc: a status message includes the error's location and hints", () => {
  const options = { where: 'app.toml', hints: ['mesh token pass', 'mesh dashboard'] }
  const { status, message } = grpcErrorOf(new MeshError('MESH0603', 'no login', options))
  assert.equal(status, STATUS.permissionDenied)
  assert.equal(message, 'MESH0603: app.toml: no login; mesh token pass; mesh dashboard')
  assert.equal(grpcErrorOf(new Error('broken')).message, 'broken')
})
