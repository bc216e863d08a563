/** The compressions of archives that mesh reads: those of images, and those of Nix's and Guix's binary caches. */

interface Compression {
  /** The name in a narinfo. Unless Node decodes the format, it is also the name of the program that does. */
  readonly name: string
  /** The ending of a file's name. */
  readonly extension: string
  /** Matches the first MAGIC_BYTES in hex. Only a format that has it is detected in an image. */
  readonly magic?: RegExp
  /** The Debian package of the program. Absent if Node decodes the format. */
  readonly package?: string
}

export const MAGIC_BYTES = 6

/** If a cache offers several archives, the earliest row wins. lz4 is fast, but few machines have its program. */
const ROWS = [
  { name: 'none', extension: '' },
  // A zstd stream may start with a skippable frame.
  { name: 'zstd', extension: '.zst', magic: /^(?:28b52ffd|5.2a4d18)/ },
  { name: 'gzip', extension: '.gz', magic: /^1f8b/ },
  { name: 'br', extension: '.br' },
  { name: 'xz', extension: '.xz', magic: /^fd377a585a00/, package: 'xz-utils' },
  { name: 'lzip', extension: '.lzip', package: 'lzip' },
  { name: 'bzip2', extension: '.bz2', magic: /^425a68/, package: 'bzip2' },
  { name: 'lz4', extension: '.lz4', package: 'lz4' },
] as const satisfies readonly Compression[]

/** The names of the formats that need no program. */
export type BuiltInName = Exclude<(typeof ROWS)[number], { readonly package: string }>['name']

export type KnownCompression = Compression &
  ({ readonly package: string } | { readonly name: BuiltInName; readonly package?: undefined })

export const COMPRESSIONS: readonly KnownCompression[] = ROWS

export const findCompression = (name: string): KnownCompression | undefined =>
  COMPRESSIONS.find((row) => row.name === name)
