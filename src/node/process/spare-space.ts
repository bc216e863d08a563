/**
 * Lets a daemon start on a full disk, so that it can collect garbage. The node reserves space in a spare file, and
 * deletes the file if its databases would find no free space. If that is not enough, the error explains why.
 */
import { open, rename, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { hasCode, isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { diskSpace } from '../../io/fs/disk-space.ts'

const SPARE_FILE = 'spare'
/**
 * The size of the spare file: as much as the databases may write when they are opened after a crash, but at most a
 * hundredth of the disk.
 */
const SPARE_BYTES = 32 * 1024 * 1024
const SPARE_SHARE = 0.01
/** Minimum ratio of free disk space to the reserve file's size for that file to be written. */
const PLENTY = 10
const PIECE_BYTES = 64 * 1024
const CAUSES_MAX = 10

/** Deletes the spare file if the disk is full. To be called by the process that has the data directory, before it opens anything there. */
export async function releaseSpareSpace(data: string, log: Logger): Promise<void> {
  const { freeBytes, totalBytes } = await diskSpace(data)
  if (freeBytes >= spareOf(totalBytes)) return
  const path = join(data, SPARE_FILE)
  const spareBytes = (await sizeOf(path)) ?? 0
  await rm(path, { force: true })
  // Files that were being written or removed when the last daemon ended are useless.
  for (const name of ['tmp', 'trash'])
    await rm(join(data, 'store', name), { recursive: true, force: true })
  log.warn(
    { data, freeBytes, spareBytes },
    'disk was full at the start: the reserved space was released',
  )
}

/** Writes the spare file again if there is plenty of free space. */
export async function reserveSpareSpace(data: string): Promise<void> {
  const { freeBytes, totalBytes } = await diskSpace(data)
  const sizeBytes = spareOf(totalBytes)
  const path = join(data, SPARE_FILE)
  if (freeBytes < PLENTY * sizeBytes || (await sizeOf(path)) !== undefined) return
  const draft = `${path}.new`
  {
    await using file = await open(draft, 'w', 0o600)
    // The file gets random bytes: a file system could store zeros as a hole, or compress them.
    const piece = crypto.getRandomValues(Buffer.alloc(PIECE_BYTES))
    const pieces = Array.from({ length: Math.ceil(sizeBytes / PIECE_BYTES) }, (_, at) =>
      piece.subarray(0, sizeBytes - at * PIECE_BYTES),
    )
    await file.writev(pieces)
  }
  await rename(draft, path)
}

const spareOf = (totalBytes: number): number =>
  Math.min(SPARE_BYTES, Math.floor(totalBytes * SPARE_SHARE))

async function sizeOf(path: string): Promise<number | undefined> {
  try {
    return (await stat(path)).size
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** The databases pass on errors of the operating system only as text. */
const FULL = /No space left on device|Disk quota exceeded/
const UNUSABLE =
  /Read-only file system|Permission denied|Operation not permitted|Input\/output error/

function causesOf(error: unknown): readonly unknown[] {
  const causes = [error]
  for (let last = error; last instanceof Error && last.cause !== undefined; last = last.cause) {
    if (causes.length >= CAUSES_MAX) break
    causes.push(last.cause)
  }
  return causes
}

/**
 * The error to report when a daemon could not start: a description of the problem if the disk of the data directory is
 * the cause, else `error` itself.
 */
export async function explainDiskStartupError(error: unknown, data: string): Promise<unknown> {
  const causes = causesOf(error)
  if (causes.some((cause) => cause instanceof MeshError)) return error
  const text = messageOf(causes.at(-1))
  if (causes.some(isDiskFull) || FULL.test(text)) {
    const { freeBytes, totalBytes } = await diskSpace(data)
    return new MeshError(
      'MESH0503',
      `the disk of ${data} has ${formatSize(freeBytes)} of ${formatSize(totalBytes)} free, too little to start: ${text}`,
      {
        where: data,
        cause: error,
        hints: [
          `free ${formatSize(spareOf(totalBytes))} on that disk and start again: the node then removes unused blobs`,
          'or move the data directory to a larger disk: --data DIR',
        ],
      },
    )
  }
  const isUnusable = causes.some((cause) => hasCode(cause, 'EROFS', 'EACCES', 'EPERM', 'EIO'))
  if (!isUnusable && !UNUSABLE.test(text)) return error
  return new MeshError('MESH0104', `the data directory cannot be used: ${text}`, {
    where: data,
    cause: error,
    hints: [
      'see whether its disk is mounted read-only or fails (dmesg), and who owns its files',
      'or choose another one: --data DIR',
    ],
  })
}
