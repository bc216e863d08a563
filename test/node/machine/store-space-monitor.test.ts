/** The note of a full store. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { StoreSpaceMonitor } from '../../../src/node/machine/store-space-monitor.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { bytesOf, refOf } from '../../contract/blob-store.ts'
import { log, StepClock, temporaryDirectory } from '../../store/support.ts'

test('store space: the note names a request that takes over what the node held', async () => {
  using directory = temporaryDirectory()
  await using store = await openFsBlobStore(
    { clock: new StepClock(), log },
    { directory: directory.path },
  )
  const output = bytesOf(8_192, 1)
  const entry = { ...refOf(output), kind: 'file' } as const
  using _ = store.retainers.use([entry])
  await store.put(output)
  const space = { ...store.space(), state: 'full' } as const
  let counted: Promise<unknown> = Promise.resolve()
  using monitor = new StoreSpaceMonitor(
    {
      retainers: store.retainers,
      onSpace: (listener) => store.onSpace(listener),
      space: () => space,
      holdingRequests() {
        const requests = store.holdingRequests()
        counted = requests
        return requests
      },
    },
    '/data',
  )
  const noteOnceCounted = async (): Promise<string> => {
    assert.equal(monitor.now.state, 'full')
    await counted
    await setImmediate()
    return monitor.now.note
  }
  assert.doesNotMatch(await noteOnceCounted(), /holds/)
  store.retainers.hold('root', [{ ...entry, holder: 'requests', request: 'r-1' }], 60_000)
  assert.match(await noteOnceCounted(), /; r-1 holds 8 KiB$/)
})
