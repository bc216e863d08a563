/** The ports that tests reserve. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { freePort } from '../../scripts/free-port.ts'

test('free-port: a reserved but unbound port is not given to another process', async () => {
  const only = { first: await freePort(), count: 1 }
  await assert.rejects(freePort(only), /reserved or in use/)
  const module = JSON.stringify(import.meta.resolve('../../scripts/free-port.ts'))
  const script = `(await import(${module})).freePort(${JSON.stringify(only)})`
  assert.match((await run(process.execPath, ['-e', script])).stderr, /reserved or in use/)
})
