/** Waits for space to be freed in a full store, so that a build's outputs are not discarded. */
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'

/** Maximum wait for free space; long enough to move several GiB to a store node. */
const WAIT_MS = 60_000
const LOOK_MS = 1_000

/** Resolves when `sizeBytes` fit into the store; also when they never will, or after 60 s: storing the outputs then reports the reason. */
export async function waitForStoreSpace(
  {
    clock,
    store,
  }: { readonly clock: Clock; readonly store: Pick<FsBlobStore, 'reserveMoved' | 'space'> },
  sizeBytes: number,
  signal: AbortSignal,
): Promise<void> {
  const giveUpAtMs = clock.nowMs() + WAIT_MS
  for (;;) {
    try {
      using reservation = await store.reserveMoved(sizeBytes)
      void reservation
      return
    } catch (error) {
      if (!(error instanceof MeshError) || error.code !== 'MESH0503') throw error
      const { quotaBytes = Infinity } = store.space()
      if (sizeBytes > quotaBytes || clock.nowMs() >= giveUpAtMs) return
    }
    await sleep(clock, LOOK_MS, signal)
  }
}
