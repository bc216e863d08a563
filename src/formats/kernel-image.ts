/** Recognises the files that Linux boots from, by the marks in Documentation/arch/x86/boot.rst and arm64/booting.rst. */

/** The name of such a file in /boot; the group is its version. */
export const KERNEL_NAME = /^(?:vmlinuz|bzImage|Image)(?:-(.+?))?(?:\.gz)?$/
export const KERNEL_HEAD_BYTES = 1024
export const KERNEL_BYTES_MAX = 128 * 1024 * 1024

/** Undefined for another file. Only kernels for arm64 come compressed as a whole. */
export function kernelSystemOf(head: Uint8Array): string | undefined {
  const has = (at: number, mark: string): boolean =>
    Buffer.from(mark, 'latin1').equals(head.subarray(at, at + mark.length))
  if (has(0x202, 'HdrS')) return 'x86_64-linux'
  if (has(0x38, 'ARMd') || has(0, '\u001F\u008B') || has(4, 'zimg')) return 'aarch64-linux'
  return undefined
}
