/** Opens a blob store in a temporary directory. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { openFsBlobStore, type FsBlobStore } from '../../../src/store/fs-blob-store.ts'

export async function openStore(
  clock: Clock = systemClock(),
): Promise<AsyncDisposable & { readonly store: FsBlobStore }> {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-reapi-'))
  const log = pino({ level: 'silent' })
  const store = await openFsBlobStore({ clock, log }, { directory })
  return {
    store,
    async [Symbol.asyncDispose]() {
      await store[Symbol.asyncDispose]()
      rmSync(directory, { recursive: true })
    },
  }
}
