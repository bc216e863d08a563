/** Fetches a tree from a peer into a store, with real threads. Arguments: store directory, URL, digest and size of the tree. */
import assert from 'node:assert/strict'
import { systemClock } from '../../src/base/clock.ts'
import { openFileWorkers } from '../../src/files/threads/file-workers.ts'
import { openFetcher } from '../../src/store/fetcher.ts'
import { openFsBlobStore } from '../../src/store/fs-blob-store.ts'
import { openHttpSource } from '../../src/store/http-source.ts'
import { isDigest } from '../../src/wire/core/digest.ts'
import { log, never, random } from './support.ts'

const [directory = '', url = '', digest = '', size] = process.argv.slice(2)
assert(isDigest(digest))
const clock = systemClock()
await using workers = openFileWorkers({ clock, log })
await using store = await openFsBlobStore({ clock, log, workers }, { directory, floorBytes: 0 })
await using source = openHttpSource({ clock }, { url, kind: 'peer' })
store.onStored((refs) => console.log(refs.map((ref) => ref.digest).join('\n')))
await openFetcher({ store, clock, log, random }).fetchTrees(
  [{ kind: 'dir', digest, size: Number(size) }],
  { hints: [source], signal: never },
)
