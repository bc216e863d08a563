/** Packs mesh into one self-extracting file: a short shell script followed by the installation's archive. */
import { open, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pipeline, Readable } from 'node:stream'
import { createGzip } from 'node:zlib'
import { Hasher, sha256 } from '../wire/core/digest.ts'
import { installationFiles, NODEJS_BINARY_PATHS, type Arch } from './installation.ts'
import { streamFileContents, tarOf } from '../formats/tar-writer.ts'

/** Size to which the shell script is padded. */
const SCRIPT_BYTES = 4096

export interface SingleFileOptions {
  readonly arch: Arch
  readonly version: string
  readonly node: string
  readonly dist?: string
}

/** Streams the self-extracting file. The output is reproducible. */
export async function packSelfExtractingFile(
  root: string,
  options: SingleFileOptions,
): Promise<Readable> {
  const { arch, version } = options
  const files = await installationFiles(root, options)
  const digests: string[] = []
  for (const file of files) {
    const hasher = new Hasher()
    for await (const bytes of streamFileContents(file)) hasher.update(bytes)
    digests.push(`${file.path} ${hasher.digest()}`)
  }
  const script = await readFile(join(import.meta.dirname, 'single-file.sh'), 'utf8')
  const values: Readonly<Record<string, string>> = {
    VERSION: version,
    PLATFORM: `linux-${arch}`,
    ID: `${version}-${sha256(digests.join('\n')).slice(0, 16)}`,
    START: String(SCRIPT_BYTES + 1),
    NODE: NODEJS_BINARY_PATHS[arch],
  }
  const head = Buffer.alloc(SCRIPT_BYTES, '\n')
  const text = script.replaceAll(/@([A-Z]+)@/g, (_, name: string) => values[name] ?? '')
  if (Buffer.byteLength(text) >= SCRIPT_BYTES) throw new Error('the script is too long')
  head.write(text)
  return Readable.from(
    (async function* () {
      yield head
      // The callback can ignore errors: a tar error also destroys the gzip stream, so the iteration throws it.
      yield* pipeline(tarOf(files), createGzip(), () => undefined)
    })(),
  )
}

/** Reads what a single file says about itself. Undefined for any other file, or if it cannot be read. */
export async function singleFileOf(
  path: string,
): Promise<{ readonly version: string; readonly arch: string } | undefined> {
  try {
    await using file = await open(path)
    const { buffer } = await file.read(Buffer.alloc(SCRIPT_BYTES))
    const [, version, arch] = /^#!.*\n# mesh (\S+) for linux-(\w+):/.exec(buffer.toString()) ?? []
    return version === undefined || arch === undefined ? undefined : { version, arch }
  } catch {
    return undefined
  }
}
