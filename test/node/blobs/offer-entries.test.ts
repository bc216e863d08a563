/** The upload of a closure to a store node, over a real link between two real stores. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { offerEntries } from '../../../src/node/blobs/offer-entries.ts'
import { createUploadHandlers } from '../../../src/node/blobs/upload-handlers.ts'
import { openCasLink } from '../../../src/store/cas-link.ts'
import { openFetcher } from '../../../src/store/fetcher.ts'
import { listReachableBlobs } from '../../../src/store/reachable-blobs.ts'
import { encodeTree, type Entry } from '../../../src/wire/core/tree.ts'
import { openStore } from '../../store/retention/store-lab.ts'
import { log, memoryChannels, never, random } from '../../store/support.ts'

test('offer-entries: a store node looks up only what is new in a closure', async (t) => {
  await using sender = await openStore()
  await using receiver = await openStore()
  const { store } = receiver
  const clock = systemClock()
  const handlers = createUploadHandlers({
    fetcher: openFetcher({ store, clock, log, random, complete: store.completeTrees }),
    swarms: undefined,
    retainers: store.retainers,
    sourcesOf: () => [],
    onForwarded() {},
    sizeAt: async () => undefined,
    announce: async () => undefined,
  })
  const [near, far] = memoryChannels()
  const link = openCasLink({ channel: near, clock, log }, { store: sender.store })
  openCasLink({ channel: far, clock, log }, handlers)
  t.after(() => link.close())
  const directoryOf = async (entries: readonly Entry[]): Promise<Entry> => ({
    kind: 'dir',
    ...(await sender.store.put(encodeTree(entries.map((entry, at) => ({ name: `${at}`, entry }))))),
  })
  const filesOf = async (count: number): Promise<Entry[]> =>
    (await sender.putMany(count)).map((ref) => ({ kind: 'file', ...ref, executable: false }))
  const toolchain = await directoryOf(await filesOf(50))
  const closure = async () => [await directoryOf([toolchain, ...(await filesOf(1))])]
  await offerEntries(sender.store, link, await closure(), never)
  const next = await closure()
  const missing = t.mock.method(store, 'missing')
  await offerEntries(sender.store, link, next, never)
  const asked = missing.mock.calls.flatMap((call) => call.arguments[0])
  assert.equal(new Set(asked.map(({ digest }) => digest)).size, 2)
  assert.deepEqual(await store.missing(await listReachableBlobs(sender.store, next)), [])
})
