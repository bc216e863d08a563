/** Tests how a private node follows the commands that use it. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempDisposableSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { pino } from 'pino'
import { acceptHolds, RECLAIM_MS } from '../../../src/node/process/command-holds.ts'
import { SimClock } from '../../sim/sim-clock.ts'

test('command holds: a request is cancelled when its command is gone, or does not return after a restart', async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'mesh-holds-'))
  const path = join(directory.path, 'hold.sock')
  const clock = new SimClock()
  const active = new Set(['r-orphan', 'r-resumed'])
  const requests = { ids: () => [...active], cancel: async (id: string) => void active.delete(id) }
  const started = Promise.withResolvers<void>()
  const unused = Promise.withResolvers<void>()
  await acceptHolds(
    { clock, log: pino({ enabled: false }), requests, pid: 7 },
    { path, started: started.promise, onUnused: unused.resolve },
  )
  const hold = async (id: string) => {
    const socket = connect(path)
    socket.write(`${id}\n`)
    assert.equal(String(await once(socket, 'data')), '7\n')
    active.add(id)
    return socket
  }
  const first = await hold('r-resumed')
  const second = await hold('r-second')
  started.resolve()
  active.add('r-compiles')

  await once(second.end(), 'close')
  assert.deepEqual([...active], ['r-orphan', 'r-resumed', 'r-compiles'])
  clock.step(clock.nowMs() + RECLAIM_MS)
  assert.deepEqual([...active], ['r-resumed', 'r-compiles'])
  first.destroy()
  await unused.promise
  assert.deepEqual([...active], [])
  await assert.rejects(once(connect(path), 'connect'), { code: 'ENOENT' })
})
