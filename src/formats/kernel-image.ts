/** Recognises Linux kernel images by their magic numbers (Documentation/arch/x86/boot.rst, arm64/booting.rst). */

/** Matches a kernel's file name in /boot, capturing its version. */
export const KERNEL_NAME = /^(?:vmlinuz|bzImage|Image)(?:-(.+?))?(?:\.gz)?$/
export const KERNEL_HEAD_BYTES = 1024
export const KERNEL_BYTES_MAX = 128 * 1024 * 1024

/** Returns a kernel image's system, or undefined. A gzip file is assumed to be arm64, the only kind shipped that way. */
export function kernelSystemOf(head: Uint8Array): string | undefined {
  const has = (at: number, mark: string): boolean =>
    Buffer.from(mark, 'latin1').equals(head.subarray(at, at + mark.length))
  if (has(0x202, 'HdrS')) return 'x86_64-linux'
  if (has(0x38, 'ARMd') || has(0, '\u001F\u008B') || has(4, 'zimg')) return 'aarch64-linux'
  return undefined
}
