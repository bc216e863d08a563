/** Waits for space to be freed in a full store, so that a build's outputs are not discarded. */
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { SPACE_WAIT_MS } from '../../wire/work/work-messages.ts'

const LOOK_MS = 1_000

interface SpaceWaitDeps {
  readonly clock: Clock
  readonly store: Pick<FsBlobStore, 'reserveMoved' | 'space'>
}

/** Returns `waitForStoreSpace` for a worker. A wait ends early once `waitersMax` builds wait, and so none can free space. */
export function storeSpaceWait(
  deps: SpaceWaitDeps,
  waitersMax: () => number,
): (sizeBytes: number, signal: AbortSignal) => Promise<void> {
  let count = 0
  return async (sizeBytes, signal) => {
    count++
    try {
      await waitForStoreSpace(deps, sizeBytes, signal, () => count < waitersMax())
    } finally {
      count--
    }
  }
}

/** Resolves when `sizeBytes` fit into the store; also when they never will, or after `SPACE_WAIT_MS`: storing the outputs then reports the reason. */
export async function waitForStoreSpace(
  { clock, store }: SpaceWaitDeps,
  sizeBytes: number,
  signal: AbortSignal,
  mayEnd = (): boolean => true,
): Promise<void> {
  const giveUpAtMs = clock.nowMs() + SPACE_WAIT_MS
  for (;;) {
    try {
      using reservation = await store.reserveMoved(sizeBytes)
      void reservation
      return
    } catch (error) {
      if (!(error instanceof MeshError) || error.code !== 'MESH0503') throw error
      const { quotaBytes = Infinity } = store.space()
      if (sizeBytes > quotaBytes || !mayEnd() || clock.nowMs() >= giveUpAtMs) return
    }
    await sleep(clock, LOOK_MS, signal)
  }
}
