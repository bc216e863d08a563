/** A real store with a stepped clock, on a simulated disk that other programs use too. */
import { BackgroundTasks } from '../../../src/base/background-tasks.ts'
import { BLOCK_BYTES } from '../../../src/base/blocks.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { FileStore, type FsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { openBlobStoreComponents } from '../../../src/store/fs/store-components.ts'
import type { SpaceLimits } from '../../../src/store/retention/space-plan.ts'
import type { BlobRef } from '../../../src/wire/core/digest.ts'
import { bytesOf } from '../../contract/blob-store.ts'
import { log, StepClock, temporaryDirectory, turnOver } from '../support.ts'

export const HOUR_MS = 60 * 60_000
export const SIZE = BLOCK_BYTES
export const fileOf = (ref: BlobRef) => ({ ...ref, kind: 'file' as const })
export const pinOf = (ref: BlobRef, kind: 'file' | 'dir') => ({
  ...ref,
  kind,
  label: '',
  atWall: '',
})

class CountedTasks extends BackgroundTasks {
  evicting = 0

  override start(...[name, run, options]: Parameters<BackgroundTasks['start']>) {
    const counted: typeof run = (signal) => {
      this.evicting++
      return run(signal).finally(() => this.evicting--)
    }
    return super.start(name, name === 'eviction' ? counted : run, options)
  }
}

export async function openStore(limits: SpaceLimits & { readonly directory?: string } = {}) {
  const own = temporaryDirectory()
  const directory = limits.directory ?? own.path
  const clock = new StepClock()
  const tasks = new CountedTasks({ clock, log, random: systemRandom() })
  /** `availableBytes` is what other programs leave for the store. */
  const disk = { totalBytes: 10 ** 9, availableBytes: 10 ** 9 }
  const opened: FsBlobStore[] = []
  const measureDisk = async () => ({
    totalBytes: disk.totalBytes,
    freeBytes: Math.max(0, disk.availableBytes - (opened[0]?.stats().bytes ?? 0)),
  })
  const components = await openBlobStoreComponents(
    { clock, log, tasks, measureDisk },
    { floorBytes: 0, ...limits, directory },
  )
  const store: FsBlobStore = new FileStore(components)
  opened.push(store)
  let seed = 0
  /** Waits until the eviction task is idle. */
  const settled = async (): Promise<void> => {
    do await turnOver()
    while (tasks.evicting > 0)
  }
  /** Stores a unique blob, later than the one before. */
  const put = (size = SIZE): Promise<BlobRef> => {
    clock.step(1)
    return store.put(bytesOf(size, ++seed))
  }
  return {
    store,
    /** What the store was given, for tests that count its work. */
    components,
    clock,
    directory,
    disk,
    settled,
    put,
    /** Lets time pass, and waits for the store's periodic check. */
    async checked(ms = 30_000) {
      await settled()
      clock.step(ms)
      await settled()
    },
    async putMany(count: number) {
      const refs: BlobRef[] = []
      while (refs.length < count) {
        refs.push(await put())
        await settled()
      }
      return refs
    },
    has: (...refs: readonly BlobRef[]) => Promise.all(refs.map(({ digest }) => store.has(digest))),
    countOf: (refs: readonly BlobRef[]) =>
      refs.filter(({ digest }) => store.isListed(digest)).length,
    async [Symbol.asyncDispose]() {
      await store[Symbol.asyncDispose]()
      own[Symbol.dispose]()
    },
  }
}
