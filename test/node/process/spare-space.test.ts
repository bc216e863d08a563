/** Tests of the errors shown when a disk problem keeps the daemon from starting. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import { explainDiskStartupError } from '../../../src/node/process/spare-space.ts'

const withCode = (code: string): Error =>
  Object.assign(new Error(`${code}: told by a call`), { code })
/** As LevelDB does it: the system's error is text in a cause. */
const ofDatabase = (text: string): Error =>
  new Error('Database failed to open', { cause: new Error(`IO error: /d/CURRENT: ${text}`) })

test('spare-space: a full, read-only, inaccessible or failing disk is not reported as an internal error', async () => {
  const told = async (error: Error): Promise<string | undefined> => {
    const found = await explainDiskStartupError(error, import.meta.dirname)
    return found instanceof MeshError ? found.code : undefined
  }
  for (const error of ['ENOSPC', 'EDQUOT'].map(withCode))
    assert.equal(await told(error), 'MESH0503')
  for (const text of ['No space left on device', 'Disk quota exceeded'])
    assert.equal(await told(ofDatabase(text)), 'MESH0503')
  for (const error of ['EROFS', 'EACCES', 'EPERM', 'EIO'].map(withCode))
    assert.equal(await told(error), 'MESH0104')
  for (const text of ['Read-only file system', 'Permission denied', 'Input/output error'])
    assert.equal(await told(ofDatabase(text)), 'MESH0104')
  assert.equal(await told(new Error('undefined is not a function')), undefined)
  const known = new MeshError('MESH0105', 'taken', { cause: withCode('EACCES') })
  assert.equal(await explainDiskStartupError(known, '/'), known)
})
