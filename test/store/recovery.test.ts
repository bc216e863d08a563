/** Recovery of a store that is too large for one step. */
import assert from 'node:assert/strict'
import { linkSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { FsLayout, readCheckpoint, writeCheckpoint } from '../../src/store/fs/layout.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { log, StepClock, temporaryDirectory } from './support.ts'

test('recovery: pauses after 2,000 files, and resumes there after an orderly stop', async (t) => {
  using directory = temporaryDirectory()
  const { path } = directory
  const [layout, clock] = [new FsLayout(path), new StepClock()]
  const open = () => openFsBlobStore({ clock, log }, { directory: path })
  mkdirSync(layout.prefix(0), { recursive: true })
  writeFileSync(join(path, 'file'), '')
  for (let at = 0; at < 2_000; at++)
    linkSync(join(path, 'file'), join(layout.prefix(0), `${at}`.padStart(64, '0')))
  await writeCheckpoint(path, { atWallMs: 0, clean: true })
  await (await open())[Symbol.asyncDispose]()
  const unindexed = sha256('x')
  mkdirSync(dirname(layout.blob(unindexed)))
  writeFileSync(layout.blob(unindexed), 'x')
  await writeCheckpoint(path, { atWallMs: 0, clean: false })
  {
    const paused = Promise.withResolvers<void>()
    const setTimer = clock.setTimer.bind(clock)
    t.mock.method(clock, 'setTimer', (delayMs: number, fire: () => void) => {
      if (delayMs === 200) paused.resolve()
      return setTimer(delayMs, fire)
    })
    await using store = await open()
    await Promise.race([paused.promise, store.recovered])
    assert(!store.isListed(unindexed))
  }
  assert.partialDeepStrictEqual(readCheckpoint(path), { clean: false, reconciledCount: 1 })
  {
    await using store = await open()
    await store.recovered
    assert(store.isListed(unindexed))
  }
  assert(readCheckpoint(path).clean)
})
