/** Writes reproducible tar archives (POSIX ustar), without owners or timestamps. */
import { createReadStream } from 'node:fs'
import { stat } from 'node:fs/promises'

export interface TarFile {
  /** Path in the archive, up to 255 bytes. */
  readonly path: string
  /** The contents, or the path of a file to read them from. */
  readonly from: string | Uint8Array
  readonly isExecutable: boolean
}

const BLOCK_BYTES = 512
const NAME_BYTES = 100
const PREFIX_BYTES = 155

export async function* tarOf(files: Iterable<TarFile>): AsyncGenerator<Uint8Array> {
  for (const file of files) {
    const { path, from, isExecutable } = file
    const size = typeof from === 'string' ? (await stat(from)).size : from.byteLength
    yield headOf(path, size, isExecutable ? 0o755 : 0o644)
    yield* streamFileContents(file)
    yield new Uint8Array((BLOCK_BYTES - (size % BLOCK_BYTES)) % BLOCK_BYTES)
  }
  yield new Uint8Array(2 * BLOCK_BYTES)
}

export async function* streamFileContents({ from }: TarFile): AsyncGenerator<Uint8Array> {
  if (typeof from === 'string') yield* createReadStream(from)
  else yield from
}

function headOf(path: string, size: number, mode: number): Uint8Array {
  const head = Buffer.alloc(BLOCK_BYTES)
  const [prefix, name] = splitPath(path)
  const octal = (value: number, at: number, length: number): void => {
    head.write(value.toString(8).padStart(length - 1, '0'), at)
  }
  head.write(name, 0)
  octal(mode, 100, 8)
  octal(0, 108, 8)
  octal(0, 116, 8)
  octal(size, 124, 12)
  octal(0, 136, 12)
  head.write('0', 156)
  head.write('ustar\u{0}00', 257)
  head.write(prefix, 345)
  // The checksum is computed with its own field set to spaces.
  head.fill(' ', 148, 156)
  const sum = head.reduce((total, byte) => total + byte, 0)
  head.write(`${sum.toString(8).padStart(6, '0')}\0 `, 148)
  return head
}

/** Splits a long path at a slash into the ustar prefix and name. */
function splitPath(path: string): readonly [prefix: string, name: string] {
  if (Buffer.byteLength(path) <= NAME_BYTES) return ['', path]
  const at = path.indexOf('/', path.length - NAME_BYTES - 1)
  if (at === -1 || at > PREFIX_BYTES) throw new Error(`${path} is too long for an archive`)
  return [path.slice(0, at), path.slice(at + 1)]
}
