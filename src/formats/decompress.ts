/** Decompresses a stream, in this process or by a program with bounded memory. */
import type { ChildProcessWithoutNullStreams } from 'node:child_process'
import { pipeline, type Readable } from 'node:stream'
import { createBrotliDecompress, createGunzip } from 'node:zlib'
import { hasCode, MeshError, type ErrorCode } from '../base/errors.ts'
import { spawnPiped } from '../io/process/spawn-piped.ts'
import type { BuiltInName, KnownCompression } from './compressions.ts'
import { throughCodec } from './through-codec.ts'
import { unzstd } from './unzstd.ts'

/** An xz header may ask for 4 GiB, although xz itself writes at most 1.5 GiB. Every other format needs less. */
const XZ_MEMORY_BYTES_MAX = 2 * 1024 ** 3
const MESSAGE_CHARS_MAX = 500

/** This machine cannot decompress an archive, which says nothing about its bytes. */
export class MissingDecompressorError extends MeshError {}

const DECODERS: Readonly<Record<BuiltInName, (body: Readable) => AsyncIterable<Uint8Array>>> = {
  none: (body) => body,
  zstd: (body) => unzstd(body),
  gzip: (body) => throughCodec(body, createGunzip()),
  br: (body) => throughCodec(body, createBrotliDecompress()),
}

/** The reader gets zlib's errors as they are. The failure or absence of a program is a MeshError with `code`. */
export function decompress(
  body: Readable,
  compression: KnownCompression,
  code: ErrorCode,
): AsyncIterable<Uint8Array> {
  return compression.package === undefined
    ? DECODERS[compression.name](body)
    : byProgram(body, { program: compression.name, debianPackage: compression.package }, code)
}

function byProgram(
  body: Readable,
  { program, debianPackage }: { readonly program: string; readonly debianPackage: string },
  code: ErrorCode,
): AsyncIterable<Uint8Array> {
  // The limit goes in a variable, because BusyBox's xz would reject the option. That xz has a lower limit built in.
  const env = { ...process.env, XZ_OPT: `--memlimit-decompress=${XZ_MEMORY_BYTES_MAX}` }
  const child = spawnPiped(program, ['-dc'], { env })
  let message = ''
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    message = (message + text).slice(0, MESSAGE_CHARS_MAX)
  })
  // A broken pipe is ignored, since the exit code says why the program stopped reading.
  const fed = new Promise<undefined>((resolve) => {
    pipeline(body, child.stdin, () => resolve(undefined))
  })
  const problem = new Promise<MeshError | undefined>((resolve) => {
    child.once('error', (cause) => {
      const why = hasCode(cause, 'ENOENT') ? `install the package ${debianPackage}` : cause.message
      const text = `the archive is compressed with ${program}, which cannot be started here: ${why}`
      resolve(new MissingDecompressorError(code, text, { cause }))
    })
    child.once('close', (exitCode, signal) => {
      const said = message.trim()
      const why = said === '' ? `ended with ${exitCode ?? signal}` : `says ${JSON.stringify(said)}`
      if (exitCode === 0) resolve(fed)
      // If the source failed, report that instead of the program's truncated input.
      else if (body.errored instanceof MeshError) resolve(body.errored)
      else resolve(new MeshError(code, `the archive cannot be read: ${program} ${why}`))
    })
  })
  return outputOf(child, problem)
}

async function* outputOf(
  child: ChildProcessWithoutNullStreams,
  ended: Promise<MeshError | undefined>,
): AsyncGenerator<Uint8Array> {
  try {
    for await (const piece of child.stdout) yield piece
    const problem = await ended
    if (problem !== undefined) throw problem
  } finally {
    child.kill('SIGKILL')
  }
}
