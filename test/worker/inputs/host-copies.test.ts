/** Which files of an input a worker takes from its own /usr. */
import assert from 'node:assert/strict'
import { chmodSync, mkdirSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { HostInputCopier } from '../../../src/worker/inputs/host-copies.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { encodeTree, type Entry } from '../../../src/wire/core/tree.ts'
import { bytesOf, refOf } from '../../contract/blob-store.ts'
import { log, never, random, temporaryDirectory } from '../../store/support.ts'

const CASES = [
  ['an equal file', 'usr/bin/cc', true],
  ['a file of /bin that the host has in /usr/bin', 'bin/cc', true],
  ['a file of equal size with other contents', 'usr/bin/other', false],
  ['an absent file', 'usr/bin/absent', false],
  ['a private file', 'usr/bin/private', false],
  ['a file below a private directory', 'usr/private/open/cc', false],
  ['a link', 'usr/bin/link', false],
  ['a file below a link', 'usr/link/cc', false],
  ['a file outside /usr', 'etc/cc', false],
] as const

function makeHost(root: string, bytes: Uint8Array): void {
  for (const path of ['etc', 'usr', 'usr/bin', 'usr/private', 'usr/private/open']) {
    mkdirSync(join(root, path))
    chmodSync(join(root, path), path.endsWith('private') ? 0o750 : 0o755)
  }
  for (const path of [
    'etc/cc',
    'usr/bin/cc',
    'usr/bin/other',
    'usr/bin/private',
    'usr/private/open/cc',
  ]) {
    writeFileSync(join(root, path), path.endsWith('other') ? bytes.toReversed() : bytes)
    chmodSync(join(root, path), path.endsWith('private') ? 0o640 : 0o644)
  }
  symlinkSync('../../etc/cc', join(root, 'usr/bin/link'))
  symlinkSync('../etc', join(root, 'usr/link'))
}

for (const [what, path, isCopied] of CASES)
  test(`host copies: when fetching inputs, ${what} is ${isCopied ? 'copied' : 'not copied'} from the host`, async () => {
    for (const bytes of [bytesOf(100), bytesOf(600_000)]) {
      using host = temporaryDirectory()
      makeHost(host.path, bytes)
      const store = openMemoryBlobStore()
      let entry: Entry = { kind: 'file', ...refOf(bytes), executable: true }
      for (const name of path.split('/').toReversed())
        entry = { kind: 'dir', ...(await store.put(encodeTree([{ name, entry }]))) }
      const listingBytes = store.stats().bytes
      const copies = new HostInputCopier({ store, log }, realpathSync(join(host.path, 'usr')))
      const fetching = openFetcher({ store, clock: systemClock(), log, random }).fetchTrees(
        [entry],
        { signal: never, copyLocal: (files, signal) => copies.copy(files, signal) },
      )
      const local = listingBytes + (isCopied ? bytes.byteLength : 0)
      if (isCopied) assert.deepEqual(await fetching, { local, peer: 0, mirror: 0 })
      else await assert.rejects(fetching, { code: 'MESH0501' })
      assert.equal(store.stats().bytes, local)
    }
  })
