/** Copies a blob's file to a new inode, to change its mode or to avoid the hard link limit. */
import { chmodSync, constants, copyFileSync, utimesSync } from 'node:fs'
import { copyFile } from 'node:fs/promises'
import { BLOB_MTIME_SECONDS } from './file-writer.ts'

/** Hard link count at which a file is copied before use. ext4 allows 65,000, and one caller may add thousands. */
export const HARD_LINKS_MAX = 32_000
/** Files up to this size are copied synchronously. */
const SMALL_BYTES = 64 * 1024

export async function copyWithMode(
  from: string,
  to: string,
  options: { readonly sizeBytes: number; readonly mode: number },
): Promise<void> {
  if (options.sizeBytes <= SMALL_BYTES) copyFileSync(from, to)
  else await copyFile(from, to, constants.COPYFILE_FICLONE)
  utimesSync(to, BLOB_MTIME_SECONDS, BLOB_MTIME_SECONDS)
  chmodSync(to, options.mode)
}
