/** Syncs all files of a file system with one call. */
import { execFile } from 'node:child_process'
import { release } from 'node:os'
import { promisify } from 'node:util'
import { fileSystemTypeOf } from '../../io/fs/disk-space.ts'

/** ext4, XFS and Btrfs. On some others, such as FUSE, syncfs(2) promises less than an fsync of each file. */
const RELIABLE_TYPES: ReadonlySet<number> = new Set([0xef53, 0x5846_5342, 0x9123_683e])
/** Older kernels do not report failed writes to syncfs(2). */
const KERNEL_MIN = { major: 5, minor: 8 }

/** Returns false if the files may not be durable, so that the caller must sync each. Never rejects. */
export async function syncFileSystem(directory: string): Promise<boolean> {
  const [major = 0, minor = 0] = release()
    .split('.')
    .map((digits) => Number.parseInt(digits, 10))
  if ((major - KERNEL_MIN.major || minor - KERNEL_MIN.minor) < 0) return false
  try {
    if (!RELIABLE_TYPES.has(fileSystemTypeOf(directory))) return false
    // Node has no binding for the call.
    await promisify(execFile)('/bin/sync', ['-f', directory])
    return true
  } catch {
    return false
  }
}
