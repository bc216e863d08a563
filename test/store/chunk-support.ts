/** Helpers for the tests of chunks and partial blobs. */
import { Chunker } from '../../src/formats/fastcdc.ts'
import { inlineFileWorkers, type FileWorkers } from '../../src/files/threads/file-workers.ts'
import type { JobName } from '../../src/files/threads/jobs.ts'
import type { ChunkList } from '../../src/wire/blobs/chunk-list.ts'
import { refOf } from '../contract/blob-store.ts'
import { turnOver } from './support.ts'

export function chunkListOf(bytes: Uint8Array): ChunkList {
  const chunker = new Chunker()
  chunker.add(bytes)
  return { ...refOf(bytes), chunks: chunker.finish() }
}

export interface WatchedWorkers extends FileWorkers {
  readonly started: JobName[]
  /** Awaited before each step of every job. */
  gate: Promise<void>
}

/** Returns inline file workers that record the jobs they start. */
export function watchedWorkers(): WatchedWorkers {
  const workers = inlineFileWorkers()
  return {
    started: [],
    gate: Promise.resolve(),
    start(name, input) {
      this.started.push(name)
      const job = workers.start(name, input)
      return {
        next: async (...sent) => {
          await this.gate
          return job.next(...sent)
        },
        stop: () => job.stop(),
      }
    },
    [Symbol.asyncDispose]: () => workers[Symbol.asyncDispose](),
  }
}

export async function until(isSo: () => Promise<boolean> | boolean): Promise<void> {
  while (!(await isSo())) await turnOver()
}
