/** Writes cpio "newc" archives for a Linux initramfs. Entries are owned by root and have no timestamps. */

export interface CpioEntry {
  readonly path: string
  /** Mode including the file type bits, as in `stat`. */
  readonly mode: number
  readonly sizeBytes: number
  readonly content: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
}

export const CPIO_FILE_MODES = {
  directory: 0o040755,
  program: 0o100755,
  file: 0o100644,
  link: 0o120777,
} as const

/** Returns the padding to a multiple of four bytes. */
const padding = (length: number): Uint8Array => new Uint8Array((4 - (length % 4)) % 4)

/** Streams an archive. Archives may be concatenated. */
export async function* cpioOf(
  entries: AsyncIterable<CpioEntry> | Iterable<CpioEntry>,
): AsyncGenerator<Uint8Array> {
  let number = 1
  for await (const entry of entries) {
    yield headOf(entry, number++)
    yield* entry.content
    yield padding(entry.sizeBytes)
  }
  yield headOf({ path: 'TRAILER!!!', mode: 0, sizeBytes: 0 }, 0)
}

function headOf({ path, mode, sizeBytes }: Omit<CpioEntry, 'content'>, number: number): Uint8Array {
  const name = Buffer.from(`${path}\0`)
  const fields = [number, mode, 0, 0, 1, 0, sizeBytes, 0, 0, 0, 0, name.byteLength, 0]
  const hex = fields.map((field) => field.toString(16).padStart(8, '0')).join('')
  const head = Buffer.concat([Buffer.from(`070701${hex}`), name])
  return Buffer.concat([head, padding(head.byteLength)])
}

export const fileEntry = (
  path: string,
  bytes: Uint8Array,
  mode: number = CPIO_FILE_MODES.file,
): CpioEntry => ({
  path,
  mode,
  sizeBytes: bytes.byteLength,
  content: [bytes],
})
