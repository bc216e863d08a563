/**
 * A streaming tar reader: ustar, pax and GNU long names; sizes in octal or base 256.
 *
 * Paths are not sanitized. Corrupt or truncated archives throw MESH0207. Source: pax(1) of POSIX.1-2024; the GNU tar
 * manual, "Basic Tar Format".
 */
import { MeshError } from '../base/errors.ts'
import { formatSize } from '../base/units.ts'
import { expandSparse, isValidSparseMap, type SparseMap } from './sparse-file.ts'

export interface TarItem {
  readonly path: string
  readonly kind: 'file' | 'dir' | 'symlink' | 'hardlink' | 'device' | 'pipe' | 'special'
  readonly size: number
  readonly executable: boolean
  readonly target: string
}

const BLOCK = 512
/** Maximum size of a long name or pax header. */
const META_BYTES_MAX = 1024 * 1024
const SPARSE_EXTENTS_MAX = 1_000_000
/** Maximum amount of data after the end marker. */
const TRAILER_BYTES_MAX = 1024 ** 3
const ZEROS = Buffer.alloc(64 * 1024)

/**
 * Yields each entry; unread body bytes are skipped on the next iteration. Drains the source, so that a decompressor
 * verifies its checksum. Calls `warn` if entries appear to be missing.
 */
export async function* readTar(
  source: AsyncIterable<Uint8Array>,
  warn: (text: string) => void = () => undefined,
): AsyncGenerator<{ readonly item: TarItem; readonly body: AsyncIterable<Uint8Array> }> {
  const bytes = new Bytes(source)
  let pax: ReadonlyMap<string, string> = new Map()
  let all: ReadonlyMap<string, string> = new Map()
  let longName: string | undefined
  let longTarget: string | undefined
  for (;;) {
    const head = await bytes.take(BLOCK)
    if (head === undefined)
      return warn('the archive has no end marker: if it was cut off, its later files are missing')
    if (head.every((byte) => byte === 0)) return await readTrailer(bytes, warn)
    checkSum(head)
    const size = pax.has('size') ? Number(pax.get('size')) : numberAt(head, 124, 12)
    if (!Number.isSafeInteger(size) || size < 0) throw broken('a size is not a number')
    const type = String.fromCharCode(head[156] ?? 0)
    if ('xgLK'.includes(type)) {
      const text = await bytes.text(numberAt(head, 124, 12))
      if (type === 'x') pax = paxValues(text)
      else if (type === 'g') all = new Map([...all, ...paxValues(text)])
      else if (type === 'L') longName = untilNul(text)
      else longTarget = untilNul(text)
      continue
    }
    const value = (key: string): string | undefined => pax.get(key) ?? all.get(key)
    const stored = BODILESS.includes(type) ? 0 : size
    const body = new Body(bytes, stored)
    const isSparse = type === 'S' || value(SPARSE_KEYS.major) !== undefined
    const map = isSparse ? await sparseMap(type, head, { bytes, body, value }) : undefined
    const item: TarItem = {
      path: value(SPARSE_KEYS.name) ?? value('path') ?? longName ?? nameOf(head),
      kind: kindOf(type),
      size: map?.size ?? stored,
      executable: (numberAt(head, 100, 8) & 0o111) !== 0,
      target: value('linkpath') ?? longTarget ?? textAt(head, 157, 100),
    }
    pax = new Map()
    longName = undefined
    longTarget = undefined
    yield { item, body: map === undefined ? body : expandSparse(body, map) }
    await body.skip()
    // umoci omits the padding after a layer's last file.
    if (await bytes.hasMore()) await bytes.skip((BLOCK - (stored % BLOCK)) % BLOCK)
  }
}

/** Drains the data after the end marker. Throws MESH0211 beyond TRAILER_BYTES_MAX. */
async function readTrailer(bytes: Bytes, warn: (text: string) => void): Promise<void> {
  const endBytes = bytes.position
  let hasData = false
  while (await bytes.hasMore()) {
    const piece = await bytes.some(ZEROS.byteLength)
    hasData ||= !piece.equals(ZEROS.subarray(0, piece.byteLength))
    if (bytes.position - endBytes > TRAILER_BYTES_MAX)
      throw new MeshError(
        'MESH0211',
        `the archive goes on for more than ${formatSize(TRAILER_BYTES_MAX)} after its end marker`,
      )
  }
  if (hasData)
    warn(
      `the archive has data after the empty block at byte ${endBytes - BLOCK}, which ends it: a header is damaged or archives were concatenated, and the later files are missing`,
    )
}

/** Reads a sparse file's region map. Throws MESH0207 if it is inconsistent with the file's size. */
async function sparseMap(
  type: string,
  head: Buffer,
  from: {
    readonly bytes: Bytes
    readonly body: Body
    readonly value: (key: string) => string | undefined
  },
): Promise<SparseMap> {
  const { bytes, body, value } = from
  if (type !== 'S' && value(SPARSE_KEYS.major) !== '1')
    throw broken('it has sparse files of an old version: make it without tar --sparse')
  const map =
    type === 'S'
      ? { extents: await headerExtents(head, bytes), size: numberAt(head, 483, 12) }
      : { extents: await leadingExtents(body), size: Number(value(SPARSE_KEYS.size)) }
  if (!isValidSparseMap(map, body.left)) throw broken('the map of a sparse file is damaged')
  return map
}

/** Reads a GNU sparse map: four regions in the header, then extension blocks of 21 each. */
async function headerExtents(head: Buffer, bytes: Bytes): Promise<SparseMap['extents']> {
  const extents: { at: number; length: number }[] = []
  const read = (block: Buffer, start: number, count: number): void => {
    for (let at = start; at < start + count * 24; at += 24) {
      const length = numberAt(block, at + 12, 12)
      if (length > 0) extents.push({ at: numberAt(block, at, 12), length })
    }
  }
  read(head, 386, 4)
  for (let isMore = head[482] === 1; isMore;) {
    const block = await bytes.take(BLOCK)
    if (block === undefined || extents.length > SPARSE_EXTENTS_MAX)
      throw broken('it ends too early')
    read(block, 0, 21)
    isMore = block[504] === 1
  }
  return extents
}

/** Reads a pax sparse map: lines with the count, then each region's offset and length, padded to a block. */
async function leadingExtents(body: Body): Promise<SparseMap['extents']> {
  const numbers: number[] = []
  let line = ''
  while (numbers.length === 0 || numbers.length < 1 + 2 * (numbers[0] ?? 0)) {
    if ((numbers[0] ?? 0) > SPARSE_EXTENTS_MAX) throw broken('the map of a sparse file is damaged')
    const block: Uint8Array[] = []
    for await (const piece of body.take(BLOCK)) block.push(piece)
    const lines = (line + Buffer.concat(block).toString('latin1')).split('\n')
    line = lines.pop() ?? ''
    if (lines.length === 0 || !lines.every((text) => /^\d{1,15}$/.test(text)))
      throw broken('the map of a sparse file is damaged')
    numbers.push(...lines.map(Number))
  }
  const [count = 0, ...rest] = numbers
  return Array.from({ length: count }, (_, at) => ({
    at: rest[2 * at] ?? Number.NaN,
    length: rest[2 * at + 1] ?? Number.NaN,
  }))
}

function kindOf(type: string): TarItem['kind'] {
  switch (type) {
    case '0':
    case '\0':
    case '7':
    case 'S':
      return 'file'
    case '1':
      return 'hardlink'
    case '2':
      return 'symlink'
    case '5':
    case 'D': // a directory of an incremental archive: its body lists the names in it
      return 'dir'
    case '3':
    case '4':
      return 'device'
    case '6':
      return 'pipe'
    default:
      return 'special'
  }
}

const broken = (why: string): MeshError =>
  new MeshError('MESH0207', `the archive cannot be read: ${why}`)

function checkSum(head: Buffer): void {
  let sum = 0
  for (const [at, byte] of head.entries()) sum += at >= 148 && at < 156 ? 32 : byte
  const told = textAt(head, 148, 8).trim()
  if (!/^[0-7]{1,7}$/.test(told) || sum !== Number.parseInt(told, 8))
    throw broken('this is not a tar archive, or it is damaged')
}

function textAt(head: Buffer, at: number, length: number): string {
  const field = head.subarray(at, at + length)
  const end = field.indexOf(0)
  return field.toString('utf8', 0, end === -1 ? length : end)
}

function nameOf(head: Buffer): string {
  const name = textAt(head, 0, 100)
  const prefix = head.toString('latin1', 257, 263) === 'ustar\0' ? textAt(head, 345, 155) : ''
  return prefix === '' ? name : `${prefix}/${name}`
}

/** Parses a numeric field: octal text, or big-endian binary if the high bit is set. */
function numberAt(head: Buffer, at: number, length: number): number {
  if (((head[at] ?? 0) & 0x80) !== 0) {
    let value = (head[at] ?? 0) & 0x7f
    for (let next = at + 1; next < at + length; next++) value = value * 256 + (head[next] ?? 0)
    return value
  }
  const text = textAt(head, at, length).trim()
  if (text === '') return 0
  if (!/^[0-7]+$/.test(text)) throw broken('a header has an invalid number')
  return Number.parseInt(text, 8)
}

/** The pax keys in use. Others are discarded, which bounds memory. */
const SPARSE_KEYS = {
  major: 'GNU.sparse.major',
  name: 'GNU.sparse.name',
  size: 'GNU.sparse.realsize',
} as const
const PAX_KEYS: readonly string[] = ['path', 'linkpath', 'size', ...Object.values(SPARSE_KEYS)]
/**
 * Types without a body: links, devices, directories and pipes. The size field of some of them means something else. All
 * other types have a body.
 */
const BODILESS = '123456'

/** Records of `LENGTH KEY=VALUE\n`, whose length is in bytes. */
function paxValues(bytes: Buffer): ReadonlyMap<string, string> {
  const values = new Map<string, string>()
  for (let at = 0; at < bytes.byteLength && bytes[at] !== 0;) {
    const space = bytes.indexOf(32, at)
    const length = Number(bytes.toString('latin1', at, space))
    if (space === -1 || !Number.isSafeInteger(length) || length < 5 || at + length > bytes.length)
      throw broken('an extended header is damaged')
    const equals = bytes.subarray(0, at + length).indexOf(61, space)
    if (equals !== -1) {
      const key = bytes.toString('utf8', space + 1, equals)
      if (PAX_KEYS.includes(key))
        values.set(key, bytes.toString('utf8', equals + 1, at + length - 1))
      // Older sparse formats have no `major` key, and keep their map in the pax header.
      else if (key.startsWith('GNU.sparse.') && !values.has(SPARSE_KEYS.major))
        values.set(SPARSE_KEYS.major, '0')
    }
    at += length
  }
  return values
}

function untilNul(bytes: Buffer): string {
  const end = bytes.indexOf(0)
  return bytes.toString('utf8', 0, end === -1 ? bytes.byteLength : end)
}

/** The bytes of one file; can be read once. */
class Body implements AsyncIterable<Uint8Array> {
  readonly #bytes: Bytes
  #left: number

  constructor(bytes: Bytes, size: number) {
    this.#bytes = bytes
    this.#left = size
  }

  [Symbol.asyncIterator](): AsyncGenerator<Uint8Array> {
    return this.take(this.#left)
  }

  get left(): number {
    return this.#left
  }

  /** Yields up to `length` more bytes. */
  async *take(length: number): AsyncGenerator<Uint8Array> {
    const end = Math.max(0, this.#left - length)
    while (this.#left > end) {
      const piece = await this.#bytes.some(this.#left - end)
      this.#left -= piece.byteLength
      yield piece
    }
  }

  async skip(): Promise<void> {
    const left = this.#left
    this.#left = 0
    await this.#bytes.skip(left)
  }
}

/** A buffered reader over a byte stream. */
class Bytes {
  readonly #source: AsyncIterator<Uint8Array>
  #piece: Buffer = Buffer.alloc(0)
  position = 0

  constructor(source: AsyncIterable<Uint8Array>) {
    this.#source = source[Symbol.asyncIterator]()
  }

  /** Reads between 1 and `bytesMax` bytes. */
  async some(bytesMax: number): Promise<Buffer> {
    if (!(await this.hasMore())) throw broken('it ends too early')
    const piece = this.#piece.subarray(0, bytesMax)
    this.#piece = this.#piece.subarray(piece.byteLength)
    this.position += piece.byteLength
    return piece
  }

  /** Reads exactly `length` bytes; undefined if the stream has already ended. */
  async take(length: number): Promise<Buffer | undefined> {
    if (!(await this.hasMore())) return undefined
    const pieces: Buffer[] = []
    for (let left = length; left > 0; left -= pieces.at(-1)?.byteLength ?? 0)
      pieces.push(await this.some(left))
    return Buffer.concat(pieces)
  }

  /** Reads a long name or pax header, and skips its padding. */
  async text(length: number): Promise<Buffer> {
    if (length > META_BYTES_MAX) throw broken(`a name or header has ${length} bytes`)
    const bytes = length === 0 ? Buffer.alloc(0) : await this.take(length)
    if (bytes === undefined) throw broken('it ends too early')
    await this.skip((BLOCK - (length % BLOCK)) % BLOCK)
    return bytes
  }

  async skip(length: number): Promise<void> {
    for (let left = length; left > 0;) left -= (await this.some(left)).byteLength
  }

  async hasMore(): Promise<boolean> {
    while (this.#piece.byteLength === 0) {
      const next = await this.#source.next()
      if (next.done === true) return false
      const { value } = next
      this.#piece = Buffer.from(value.buffer, value.byteOffset, value.byteLength)
    }
    return true
  }
}
