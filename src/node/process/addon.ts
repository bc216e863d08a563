/** Loads addon.c, which a package has compiled and a checkout has not. Its callers work without it. */
import { join } from 'node:path'

export interface Addon {
  /** Gives the free pages of the C heap back. The C library gives back by itself only what is at the end of a heap. */
  readonly trim?: () => void
  /** Takes flock(2) on an open file. Returns whether the lock was free; undefined where the file cannot be locked. */
  readonly lock?: (file: number) => boolean | undefined
}

export function loadAddon(directory = import.meta.dirname): Addon {
  const addon = { exports: {} }
  try {
    process.dlopen(addon, join(directory, `addon-${process.arch}.node`))
  } catch {
    // The file is absent, or is for another C library.
  }
  return addon.exports
}
