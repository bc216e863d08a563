/** Decides for how long equal device, inode, size and times prove that a file is unchanged. */
import type { Stats } from 'node:fs'
import { fileSystemTypeOf } from '../../io/fs/disk-space.ts'
import { bootId, liveStatOf } from '../../proc/process-stat.ts'

/**
 * The types of `statfs` for ext2 to ext4, XFS, Btrfs, F2FS, ZFS and bcachefs. In contrast, tmpfs misses writes through
 * `mmap`, a network file system answers from a cache, and FUSE may say anything.
 */
const LOCAL_DISKS = new Set([0xef53, 0x58465342, 0x9123683e, 0xf2f52010, 0x2fc12fc1, 0xca451a4e])
const OVERLAY = 0x794c7630
/** SquashFS and EROFS. */
const READ_ONLY_IMAGES = new Set([0x73717368, 0xe0f5e1e2])

let ofBoot: string | undefined
let ofProcess: string | undefined

/**
 * Returns a name for the period in which a file's status identifies its contents, or undefined if it never does.
 *
 * A tool that makes an image gives its files a time in whole seconds, often a fixed one, so the next image can have
 * other contents with the same status. Only the root file system cannot be replaced under a running system.
 */
export function timeScopeOf(
  { ctimeMs, dev }: Pick<Stats, 'ctimeMs' | 'dev'>,
  type: number | undefined,
  rootDevice: number,
): string | undefined {
  if (type === undefined) return undefined
  const isDisk = LOCAL_DISKS.has(type)
  if ((isDisk || type === OVERLAY) && ctimeMs % 1000 !== 0) return ''
  if (dev !== rootDevice) return undefined
  ofBoot ??= bootId()
  if (isDisk) return ofBoot
  // Containers of one boot have different roots.
  ofProcess ??= `${ofBoot} ${process.pid} ${liveStatOf(process.pid)?.startTicks}`
  return type === OVERLAY || READ_ONLY_IMAGES.has(type) ? ofProcess : undefined
}

/** Remembers the type of each device's file system. Numbers of devices are reused, so it must be cleared often. */
export class FileSystemTypes {
  readonly #types = new Map<number, number>()

  /** `path` is on the device, and is no symlink. */
  of(device: number, path: string): number | undefined {
    try {
      const type = this.#types.getOrInsertComputed(device, () => fileSystemTypeOf(path))
      return type
    } catch {
      // The file is gone, or its file system does not answer: its times count for nothing.
      return undefined
    }
  }

  clear(): void {
    this.#types.clear()
  }
}
