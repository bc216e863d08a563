/** Loads the optional native addon (addon.c), which is compiled in packages but not in a source checkout. */
import { join } from 'node:path'

export interface Addon {
  /** Returns free C heap pages to the kernel. By itself, libc releases only pages at the end of a heap. */
  readonly trim?: () => void
  /** Takes flock(2) on an open file. Returns whether the lock was free; undefined where the file cannot be locked. */
  readonly lock?: (file: number) => boolean | undefined
}

export function loadAddon(directory = import.meta.dirname): Addon {
  const addon = { exports: {} }
  try {
    process.dlopen(addon, join(directory, `addon-${process.arch}.node`))
  } catch {
    // The addon is missing, or was built for another C library.
  }
  return addon.exports
}
