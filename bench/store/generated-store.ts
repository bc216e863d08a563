/** Generates large blob stores, much faster than `put` would. */
import { createHash } from 'node:crypto'
import { closeSync, existsSync, linkSync, mkdirSync, openSync, rmSync, writeSync } from 'node:fs'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { openFsBlobStore, type FsBlobStore } from '../../src/store/fs-blob-store.ts'
import { setBlobFileMetadata } from '../../src/store/fs/file-writer.ts'
import { FsLayout, writeCheckpoint } from '../../src/store/fs/layout.ts'
import { ANNOUNCE_BYTES_MIN } from '../../src/wire/core/announcement.ts'
import { digestFromBytes } from '../../src/wire/core/digest.ts'
import { breathe } from '../subject.ts'

const BLOBS_PER_TURN = 1_000
/** Every tenth blob is large enough to be announced. It begins with a hole, which takes no disk space. */
const LARGE_EVERY = 10
const HOLE_HASH = createHash('sha256').update(Buffer.alloc(ANNOUNCE_BYTES_MIN))

/** The generated blobs were last used this long ago. */
const AGE_MS = 24 * 3600_000

export function openStore(directory: string): Promise<FsBlobStore> {
  const clock = { ...systemClock(), wallMs: () => Date.now() - AGE_MS }
  return openFsBlobStore({ clock, log: pino({ level: 'silent' }) }, { directory })
}

interface Generation {
  readonly count: number
  /** A generated store of at least this size, whose files are linked instead of written again. */
  readonly source?: string | undefined
  readonly signal: AbortSignal
}

/** Adds the blobs that the store lacks, and removes its index. */
export async function writeBlobFiles(
  directory: string,
  { count, source, signal }: Generation,
): Promise<void> {
  const layout = new FsLayout(directory)
  rmSync(layout.index, { recursive: true, force: true })
  for (let byte = 0; byte < 256; byte++) mkdirSync(layout.prefix(byte), { recursive: true })
  for (let at = 0; at < count; at++) {
    if (at % BLOBS_PER_TURN === 0) await breathe()
    signal.throwIfAborted()
    const [text, isLarge] = [`blob ${at}`, at % LARGE_EVERY === 0]
    const hash = isLarge ? HOLE_HASH.copy() : createHash('sha256')
    const digest = digestFromBytes(hash.update(text).digest())
    const path = layout.blob(digest)
    if (existsSync(path)) continue
    if (source === undefined) {
      const file = openSync(path, 'w')
      writeSync(file, text, isLarge ? ANNOUNCE_BYTES_MIN : 0)
      setBlobFileMetadata(file)
      closeSync(file)
    } else linkSync(new FsLayout(source).blob(digest), path)
  }
  // A clean checkpoint makes the store trust the files without hashing them.
  await writeCheckpoint(directory, { atWallMs: Date.now(), clean: true })
}

/** Generates the store, unless an earlier run has left enough blobs. Returns the size of the blobs. */
export async function ensureStore(directory: string, generation: Generation): Promise<number> {
  {
    await using store = await openStore(directory)
    if (store.stats().count >= generation.count) {
      // This waits for the order of last use, which is rebuilt after an older version has run.
      await store.oldestUseWallMs()
      return store.stats().bytes
    }
  }
  await writeBlobFiles(directory, generation)
  await using store = await openStore(directory)
  return store.stats().bytes
}
