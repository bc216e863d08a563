/** Which build `mesh cc --stats` shows. */
import assert from 'node:assert/strict'
import { mkdtempDisposableSync, utimesSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { BuildLog, latestBuild } from '../../../src/compile/build/build-log.ts'

test('build log: the late end of an earlier build does not make it the latest', () => {
  using cache = mkdtempDisposableSync(join(tmpdir(), 'mesh-build-log-'))
  for (const [atWallMs, name] of ['first', 'second'].entries()) {
    const log = new BuildLog(cache.path, name)
    log.begin(name)
    log.add({ file: 'a.c', outcome: 'remote', atWallMs })
  }
  utimesSync(join(cache.path, 'builds/second'), 1, 1)
  new BuildLog(cache.path, 'first').add({ ended: 'request' })
  assert.equal(latestBuild(cache.path)?.stats().name, 'second')
})
