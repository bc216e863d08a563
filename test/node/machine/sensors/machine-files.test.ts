/** Tests which errors of the kernel's files mean that there is nothing to read. */
import assert from 'node:assert/strict'
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { test } from 'node:test'
import { MachineFiles } from '../../../../src/node/machine/sensors/machine-files.ts'

test('machine files: a kernel that does not measure pressure is no error, unlike a lack of descriptors', (t) => {
  const readWith = (code: string) => {
    const { mock } = t.mock.method(fs, 'readFileSync', () => {
      throw Object.assign(new Error(code), { code })
    })
    syncBuiltinESMExports()
    try {
      return new MachineFiles('/').read('proc/pressure/cpu')
    } finally {
      mock.restore()
      syncBuiltinESMExports()
    }
  }
  // This is Node's name for EOPNOTSUPP.
  assert.equal(readWith('ENOTSUP'), undefined)
  assert.throws(() => readWith('EMFILE'), { code: 'EMFILE' })
})
