/** The space that files take on a disk, which is what a store's quota counts. */

/** The block of ext4, XFS, btrfs and tmpfs. `statfs` is no guide: ZFS and NFS report their largest record. */
export const BLOCK_BYTES = 4096

export const diskBytesOf = (sizeBytes: number): number =>
  Math.ceil(sizeBytes / BLOCK_BYTES) * BLOCK_BYTES

export const diskBytesOfAll = (files: readonly { readonly size: number }[]): number =>
  files.reduce((sum, { size }) => sum + diskBytesOf(size), 0)
