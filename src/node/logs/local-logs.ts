/** Reads the logs of local attempts: from the spool file while they run, and from a blob afterwards. */
import { open, type FileHandle } from 'node:fs/promises'
import { hasCode } from '../../base/errors.ts'
import type { AttemptRecords } from '../../worker/attempt/attempt-records.ts'
import type { LiveLog } from '../../worker/attempt/attempt.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import { isUnfiltered, type LogView } from '../../wire/logs/log-view.ts'
import { findTailOffset } from './tail-start.ts'
import { applyLogView, type LogFilterDeps } from './apply-log-view.ts'

const READ_BYTES = 64 * 1024

export interface LocalLogReadOptions {
  readonly offsetBytes: number
  /** Whether to keep reading until the attempt ends. */
  readonly follow: boolean
  readonly view: LogView
  readonly reader: string
  readonly signal: AbortSignal
}

export interface MissingLog {
  readonly absent: string
}

export interface LocalLogsDeps extends LogFilterDeps {
  readonly store: Pick<BlobStore, 'open'>
  readonly worker:
    | {
        liveLog(attempt: string): LiveLog | undefined
        readonly records: Pick<AttemptRecords, 'find' | 'whyGone'> | undefined
      }
    | undefined
}

export class LocalLogs {
  readonly #deps: LocalLogsDeps

  constructor(deps: LocalLogsDeps) {
    this.#deps = deps
  }

  /** Returns the requested part of the log. The caller must exhaust or close the iterator. */
  async read(
    attempt: string,
    options: LocalLogReadOptions,
  ): Promise<AsyncIterable<Uint8Array> | MissingLog> {
    const { worker } = this.#deps
    const live = worker?.liveLog(attempt)
    if (live !== undefined) {
      const file = await openSpool(live, options)
      if (file !== undefined) {
        const sizeBytes = live.sizeBytes()
        const readAt = async (from: number, length: number): Promise<Buffer> => {
          const { buffer, bytesRead } = await file.read(Buffer.alloc(length), 0, length, from)
          return buffer.subarray(0, bytesRead)
        }
        const offsetBytes = await findTailOffset(readAt, { ...options, sizeBytes })
        const from = { ...options, offsetBytes }
        return this.#viewed(readLive(live, file, from), from, sizeBytes)
      }
      if (live.isOpen() && !options.follow) return nothing()
    }
    const record = worker?.records?.find(attempt)
    if (record !== undefined) {
      const stored = await this.stored(record.log, options)
      if (stored !== undefined) return stored
    }
    const why = worker?.records?.whyGone(attempt)
    return {
      absent:
        why ??
        (record === undefined
          ? 'its node knows nothing of it'
          : 'its node had to free space, or found it damaged'),
    }
  }

  /** Reads a log from a blob in the local store. Returns undefined if the blob is missing. */
  async stored(
    ref: BlobRef,
    options: Pick<LocalLogReadOptions, 'offsetBytes' | 'view' | 'reader'>,
  ): Promise<AsyncIterable<Uint8Array> | undefined> {
    const { store } = this.#deps
    const { view, reader } = options
    const readAt = async (from: number, lengthBytes: number): Promise<Buffer> => {
      const pieces: Uint8Array[] = []
      const range = await store.open(ref.digest, { offsetBytes: from, lengthBytes })
      if (range !== undefined) for await (const piece of range) pieces.push(piece)
      return Buffer.concat(pieces)
    }
    const offsetBytes = await findTailOffset(readAt, { ...options, sizeBytes: ref.size })
    const bytes = await store.open(ref.digest, { offsetBytes, isVerified: true })
    if (bytes === undefined) return undefined
    return this.#viewed(bytes, { offsetBytes, view, reader }, ref.size)
  }

  #viewed(
    source: AsyncIterable<Uint8Array>,
    { offsetBytes, view, reader }: Pick<LocalLogReadOptions, 'offsetBytes' | 'view' | 'reader'>,
    sizeBytes: number,
  ): AsyncIterable<Uint8Array> {
    return isUnfiltered(view)
      ? source
      : applyLogView(this.#deps, source, { view, offsetBytes, sizeBytes, reader })
  }
}

async function* nothing(): AsyncIterable<Uint8Array> {
  // The build has not printed anything yet.
}

/** Opens the spool file, waiting for it with `follow`. Returns undefined if it is empty or already stored as a blob. */
async function openSpool(
  log: LiveLog,
  { follow, signal }: Pick<LocalLogReadOptions, 'follow' | 'signal'>,
): Promise<FileHandle | undefined> {
  if (follow) await changed(log, signal, () => log.sizeBytes() > 0)
  if (log.sizeBytes() === 0) return undefined
  try {
    return await open(log.path, 'r')
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** Resolves when the condition holds, the attempt has ended, or the signal aborts. */
async function changed(log: LiveLog, signal: AbortSignal, condition: () => boolean): Promise<void> {
  let wake: (() => void) | undefined
  using changes = log.onChange(() => wake?.())
  void changes
  const onAbort = (): void => wake?.()
  signal.addEventListener('abort', onAbort, { once: true })
  try {
    while (!condition() && log.isOpen() && !signal.aborted)
      await new Promise<void>((resolve) => {
        wake = resolve
        // The log may have grown or ended before `wake` was set.
        if (condition() || !log.isOpen() || signal.aborted) resolve()
      })
  } finally {
    signal.removeEventListener('abort', onAbort)
  }
}

/** Reads the spool file as it grows. The handle stays valid when the file is moved into the store. */
async function* readLive(
  log: LiveLog,
  file: FileHandle,
  { offsetBytes, follow, signal }: LocalLogReadOptions,
): AsyncIterable<Uint8Array> {
  let position = offsetBytes
  await using opened = file
  while (!signal.aborted) {
    const isOpen = log.isOpen()
    const buffer = Buffer.allocUnsafe(READ_BYTES)
    const { bytesRead } = await opened.read(buffer, 0, READ_BYTES, position)
    if (bytesRead > 0) {
      position += bytesRead
      yield buffer.subarray(0, bytesRead)
      continue
    }
    if (!isOpen || !follow) return
    await changed(log, signal, () => log.sizeBytes() > position)
  }
}
