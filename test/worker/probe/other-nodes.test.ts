/** Tests detecting other nodes on the same machine by the processes that start their builds. */
import assert from 'node:assert/strict'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { findColocatedNodes } from '../../../src/worker/probe/other-nodes.ts'

test('other-nodes: an idle node is found by its spawner, whose builds are not counted as nodes', () => {
  const place = mkdtempSync(join(tmpdir(), 'mesh-proc-'))
  try {
    const proc = join(place, 'proc')
    const spawner = (pid: number, parent: number, home?: string): void => {
      mkdirSync(join(proc, String(pid)), { recursive: true })
      writeFileSync(join(proc, String(pid), 'stat'), `${pid} (mesh-sandbox) S ${parent} 1 1 0`)
      writeFileSync(join(proc, String(pid), 'cmdline'), 'mesh-sandbox\0')
      if (home !== undefined) symlinkSync(join(place, home, 'sandbox'), join(proc, `${pid}/cwd`))
    }
    for (const node of ['own', 'idle']) {
      mkdirSync(join(place, node))
      writeFileSync(join(place, node, 'lock'), '')
    }
    spawner(11, 10, 'own')
    spawner(21, 20, 'idle')
    spawner(22, 21, 'idle')
    spawner(31, 30, 'measuring')
    spawner(41, 40)
    spawner(42, 41)
    spawner(51, process.pid)
    assert.deepEqual(findColocatedNodes(join(place, 'own'), proc), [
      join(place, 'idle'),
      'process 40',
    ])
  } finally {
    rmSync(place, { recursive: true })
  }
})
