/** A blob is found although its announcement has not reached the index. */
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { RequestView } from '../../../src/wire/api/api.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { finished, printed, publish, streamOf } from '../../gateway/bes/events.ts'
import { connectTo } from '../../gateway/reapi/grpc-client.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { mesh, startNode } from '../nodes-here.ts'
import { get, startChild, UNANNOUNCED } from './unannounced.ts'

test('late announcements: uploads and build events are read from another node at once', async (t) => {
  const root = await startNode(t, 'root', { ...UNANNOUNCED, roles: 'root' })
  const dev = await startChild(t, root, 'dev', UNANNOUNCED)
  using files = temporaryDirectory()

  // The first lookup leaves a cached miss behind.
  for (const [text, size] of [
    ['sized', '&size=5'],
    ['unsized', ''],
  ] as const) {
    const path = `/cas/${sha256(text)}?fetch=1${size}`
    assert.notEqual((await get(root, path)).status, 200)
    writeFileSync(join(files.path, text), text)
    await mesh({ MESH_DATA: dev.directory }, 'put', join(files.path, text))
    assert.equal((await get(root, path)).text, text)
  }

  await using bazel = connectTo(dev.ready.http)
  await publish(bazel, streamOf(randomUUID(), [printed('said\n'), finished(0)]))
  const [build] = RequestView.array().parse(JSON.parse((await get(root, '/api/requests')).text))
  assert.equal((await get(root, `/api/requests/${build?.id}/console`)).text, 'said\n')

  // The index keeps what a search has found, and only a download that would fail searches.
  let searchCount = 0
  const ann = await startChild(t, root, 'ann', {
    wrapHolderIndex: (index) => ({
      ...UNANNOUNCED.wrapHolderIndex(index),
      locate(question, signal) {
        if (question.isSearch === true) searchCount += 1
        return index.locate(question, signal)
      },
    }),
  })
  assert.equal((await get(ann, `/cas/${sha256('sized')}?fetch=1`)).text, 'sized')
  assert.equal(searchCount, 0)
})
