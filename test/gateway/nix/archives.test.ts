/** The archives that pass through from an upstream, on a real store. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { inlineFileWorkers } from '../../../src/files/threads/file-workers.ts'
import { Archives } from '../../../src/gateway/nix/archives.ts'
import { UpstreamKeys } from '../../../src/nix/caches/upstream-keys.ts'
import { KeptArchives } from '../../../src/gateway/nix/kept-archives.ts'
import { FsLayout } from '../../../src/store/fs/layout.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { make, openUpstream } from '../../e2e/nix/archives.ts'
import { openStore } from '../../store/retention/store-lab.ts'
import { log, never, temporaryDirectory } from '../../store/support.ts'

test('archives: one that was wrong before is verified before its first byte', async () => {
  await using lab = await openStore()
  using records = temporaryDirectory()
  const { store, clock } = lab
  const made = await make('none', 400_000)
  const right = made.archive
  made.archive = (await make('none', 400_000)).archive
  using upstream = await openUpstream([made])
  const info = { ...made.info, url: `${upstream.origin}/${made.info.url}` }
  const archives = new Archives({
    store,
    clock,
    log,
    signal: never,
    workers: inlineFileWorkers(),
    objects: {
      obtain: () => assert.fail(),
      pourArchive: () => assert.fail(),
      atUpstream: async () => info,
      distrust() {},
    },
    kept: new KeptArchives(
      {
        store,
        log,
        tasks: { run() {} },
        upstreams: { keys: new UpstreamKeys([]), isOfCache: () => true },
      },
      join(records.path, 'archives'),
    ),
    chunks: { skip: () => new DisposableStack() },
    temporary: new FsLayout(lab.directory).temporary,
  })
  const gate = Promise.withResolvers<void>()
  upstream.state.gate = gate.promise
  let pieces: Buffer[] = []
  const download = (): Promise<void> => {
    pieces = []
    return archives.received(info, never).pour(async (piece) => {
      pieces.push(Buffer.from(piece))
      gate.resolve()
    })
  }
  await assert.rejects(download(), { code: 'MESH0502' })
  assert.notEqual(pieces.length, 0)
  await assert.rejects(download(), { code: 'MESH0502' })
  assert.equal(pieces.length, 0)
  made.archive = right
  await download()
  assert.equal(sha256(Buffer.concat(pieces)), sha256(right))
})
