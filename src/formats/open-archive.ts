/**
 * Decompresses a tar archive, detecting the format by its magic bytes. gzip and zstd are built in; xz and bzip2 run as
 * external programs with bounded memory.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { createGunzip } from 'node:zlib'
import { hasCode, MeshError } from '../base/errors.ts'
import { unzstd } from './unzstd.ts'

const MAGIC_BYTES = 6
const PROGRAMS: Readonly<Record<'xz' | 'bzip2', readonly string[]>> = {
  xz: ['--decompress', '--stdout', '--memlimit-decompress=2GiB'],
  bzip2: ['--decompress', '--stdout'],
}

export interface ArchiveOptions {
  /** Whether to reject formats that need an external decompressor (xz, bzip2). */
  readonly refusesPrograms?: boolean
}

/** Streams the decompressed archive. Throws MESH0207 if decompression fails. */
export async function* openArchive(
  source: AsyncIterable<Uint8Array>,
  options: ArchiveOptions = {},
): AsyncGenerator<Uint8Array> {
  const iterator = source[Symbol.asyncIterator]()
  const first: Uint8Array[] = []
  let length = 0
  while (length < MAGIC_BYTES) {
    const next = await iterator.next()
    if (next.done === true) break
    first.push(next.value)
    length += next.value.byteLength
  }
  const all = (async function* () {
    yield* first
    for (;;) {
      const next = await iterator.next()
      if (next.done === true) return
      yield next.value
    }
  })()
  const magic = Buffer.concat(first).subarray(0, MAGIC_BYTES)
  try {
    yield* decompressed(magic.toString('hex'), all, options)
  } catch (error) {
    if (error instanceof MeshError || !isDamaged(error)) throw error
    throw new MeshError('MESH0207', 'the archive cannot be read: its compression is damaged', {
      cause: error,
    })
  }
}

/** Returns whether the error is a zlib or zstd decoding error. */
const isDamaged = (error: unknown): boolean =>
  error instanceof Error && 'code' in error && /^(?:Z|ZSTD)_/.test(String(error.code))

function decompressed(
  magic: string,
  source: AsyncIterable<Uint8Array>,
  { refusesPrograms = false }: ArchiveOptions,
): AsyncIterable<Uint8Array> {
  if (magic.startsWith('1f8b')) return through(source, createGunzip())
  // A zstd stream may start with a skippable frame.
  if (magic.startsWith('28b52ffd') || /^5.2a4d18/.test(magic)) return unzstd(source)
  const program = magic === 'fd377a585a00' ? 'xz' : magic.startsWith('425a68') ? 'bzip2' : undefined
  if (program === undefined) return source
  if (refusesPrograms)
    throw new MeshError(
      'MESH0207',
      `the archive is compressed with ${program}, expected gzip or zstd`,
    )
  return byProgram(program, source)
}

async function* through(
  source: AsyncIterable<Uint8Array>,
  stream: ReturnType<typeof createGunzip>,
): AsyncGenerator<Uint8Array> {
  const feeding = pipeline(Readable.from(source), stream).catch((error: unknown) => {
    stream.destroy(error instanceof Error ? error : new Error(String(error)))
  })
  for await (const piece of stream) if (piece instanceof Uint8Array) yield piece
  await feeding
}

async function* byProgram(
  program: 'xz' | 'bzip2',
  source: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const child = spawn(program, PROGRAMS[program], { stdio: ['pipe', 'pipe', 'pipe'] })
  const said: Buffer[] = []
  child.stderr.on('data', (piece: Buffer) => {
    if (said.length < 16) said.push(piece)
  })
  const ended = once(child, 'close')
  // Ignore a broken pipe from an early exit; the exit code reports the failure.
  const feeding = pipeline(Readable.from(source), child.stdin).catch(() => undefined)
  try {
    await once(child, 'spawn')
    for await (const piece of child.stdout) if (piece instanceof Uint8Array) yield piece
    await feeding
    const [code] = await ended
    if (code !== 0)
      throw new MeshError(
        'MESH0207',
        `the archive cannot be read: ${program} says ${JSON.stringify(Buffer.concat(said).toString('utf8').trim().slice(0, 500))}`,
      )
  } catch (error) {
    ended.catch(() => undefined)
    if (!hasCode(error, 'ENOENT')) throw error
    throw new MeshError(
      'MESH0207',
      `the archive is compressed with ${program}, which is not here`,
      {
        hints: [
          `install ${program === 'xz' ? 'xz-utils' : 'bzip2'}, or give the archive without it`,
        ],
        cause: error,
      },
    )
  } finally {
    child.kill('SIGKILL')
  }
}
