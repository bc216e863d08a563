/** Archives as binary caches have them: compressed in one of many ways. */
import type { ChildProcessWithoutNullStreams } from 'node:child_process'
import { pipeline, type Readable } from 'node:stream'
import { MeshError } from '../base/errors.ts'
import { spawnPiped } from '../io/process/spawn-piped.ts'
import { decoded } from './http-body.ts'

/** What Node itself decodes, by the names that caches use. */
const ENCODINGS: Readonly<Record<string, string | undefined>> = {
  none: undefined,
  '': undefined,
  gzip: 'gzip',
  br: 'br',
  zstd: 'zstd',
}
/** Programs that read the others from standard input. */
const PROGRAMS: Readonly<Record<string, readonly [string, ...string[]]>> = {
  xz: ['xz', '-dc'],
  bzip2: ['bzip2', '-dc'],
  lzip: ['lzip', '-dc'],
  lz4: ['lz4', '-dc'],
}

/** The bytes of an archive without its compression, which has the name that caches give it. Throws MESH0504. */
export function unpacked(body: Readable, compression: string): AsyncIterable<Uint8Array> {
  if (compression in ENCODINGS) return decoded(body, ENCODINGS[compression])
  const [program, ...args] = PROGRAMS[compression] ?? []
  if (program === undefined) {
    body.destroy()
    throw new MeshError('MESH0504', `the compression ${JSON.stringify(compression)} is not known`)
  }
  const child = spawnPiped(program, args)
  child.stderr.resume()
  // It ends early when nobody reads any more, and its input is then of no use.
  pipeline(body, child.stdin, () => undefined)
  const ended = new Promise<string | undefined>((resolve) => {
    child.once('error', (error) => resolve(`${program} cannot be started: ${error.message}`))
    child.once('close', (code) => resolve(code === 0 ? undefined : `${program} ended with ${code}`))
  })
  return outputOf(child, ended, body)
}

async function* outputOf(
  child: ChildProcessWithoutNullStreams,
  ended: Promise<string | undefined>,
  body: Readable,
): AsyncGenerator<Uint8Array> {
  try {
    for await (const piece of child.stdout) yield piece
    const problem = await ended
    // Then the program has only missed the rest.
    if (problem !== undefined && body.errored instanceof MeshError) throw body.errored
    if (problem !== undefined) throw new MeshError('MESH0504', problem)
  } finally {
    child.kill()
  }
}
