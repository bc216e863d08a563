/** Reads the values that Nix's two remote protocols have in common, within limits. */
import { dirname } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { paddingOf } from '../../formats/nar-parser.ts'
import { ByteReader } from '../../nix/encoding/byte-reader.ts'
import type { NixDerivation } from '../../nix/derivations/derivation-text.ts'
import { parseHash } from '../../nix/encoding/hash-text.ts'
import { encodeNarNumber, encodeNarString } from '../../nix/archives/nar.ts'
import { readMeasuredNar, readVerifiedNar } from '../../nix/archives/nar-reader.ts'
import { isDerivation, parseNixPath } from '../../nix/encoding/store-path.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { isDigest } from '../../wire/core/digest.ts'
import type { UploadedObject } from './nix-objects.ts'
import { uploadInfoOf } from './upload-records.ts'

/** Maximum size of one string. A derivation may contain a large script. */
const STRING_BYTES_MAX = 64 * 1024 * 1024
const ITEMS_MAX = 1_000_000
/** Maximum total size of one command's strings, which are all held in memory. */
const COMMAND_BYTES_MAX = 256 * 1024 * 1024
const SHOWN_CHARS_MAX = 300
/** Follows each archive in the format of `nix-store --export`. */
const EXPORT_MAGIC = 0x4558494e
/** The keywords of an archive that are followed by arbitrary bytes. */
const NAR_VALUE_KEYWORDS = new Set(['name', 'target', 'contents'])
const NAR_KEYWORD_BYTES_MAX = 16
const NAR_WORDS_AT_ONCE = 64

export type PathInfo = Omit<UploadedObject, 'entry'>

/** All methods throw MESH0210 for malformed or oversized input. */
export class CommandReader extends ByteReader {
  #leftBytes = COMMAND_BYTES_MAX

  /** Reads the number of the next command. */
  command(): Promise<number> {
    this.#leftBytes = COMMAND_BYTES_MAX
    return this.number()
  }

  /** Reads the length of a list. */
  count(): Promise<number> {
    return this.number(ITEMS_MAX)
  }

  async text(): Promise<string> {
    const bytes = await this.string(Math.min(STRING_BYTES_MAX, this.#leftBytes))
    this.#leftBytes -= bytes.byteLength
    return bytes.toString('latin1')
  }

  async texts(): Promise<string[]> {
    const strings: string[] = []
    for (let count = await this.count(); count > 0; count--) strings.push(await this.text())
    return strings
  }

  async derivation(): Promise<NixDerivation> {
    const outputs: NixDerivation['outputs'][number][] = []
    for (let count = await this.count(); count > 0; count--)
      outputs.push({
        name: await this.text(),
        path: await this.text(),
        algorithm: await this.text(),
        hash: await this.text(),
      })
    const inputSources = await this.texts()
    const [system, builder] = [await this.text(), await this.text()]
    const args = await this.texts()
    const env: [string, string][] = []
    for (let count = await this.count(); count > 0; count--)
      env.push([await this.text(), await this.text()])
    return { outputs, inputDerivations: [], inputSources, system, builder, args, env }
  }

  async path(): Promise<string> {
    return storePath(await this.text())
  }

  async paths(): Promise<string[]> {
    return (await this.texts()).map(storePath)
  }

  /** Reads the metadata of an uploaded object. */
  async pathInfo(): Promise<PathInfo> {
    const path = await this.path()
    const deriver = (await this.text()).split('/').at(-1)
    const digest = parseHash(await this.text(), 'sha256')?.hex ?? ''
    const references = (await this.paths()).toSorted()
    await this.number() // Skip the registration time.
    const sizeBytes = await this.number()
    await this.number() // Skip the flag that says whether the client built the path itself.
    const signatures = await this.texts()
    const contentAddress = await this.text()
    if (!isDigest(digest)) throw new MeshError('MESH0210', `${path} has no sha256`)
    const described = uploadFieldsOf(path, { signatures, deriver, contentAddress })
    return { path, nar: { sha256: digest, sizeBytes }, references, ...described }
  }

  /** Unpacks an object's archive into the store. Throws MESH0502 if the archive has another hash. */
  async object(info: PathInfo, store: BlobStore): Promise<UploadedObject> {
    const { nar, path: where } = info
    const content = this.content(nar.sizeBytes)
    return { ...info, entry: await readVerifiedNar(content, store, { nar, where }) }
  }

  /** Unpacks an object in the format of `nix-store --export`, whose metadata follows its archive. */
  async exportedObject(store: BlobStore): Promise<UploadedObject> {
    const { entry, nar } = await readMeasuredNar(this.#archive(), store)
    const magic = await this.number()
    if (magic !== EXPORT_MAGIC)
      throw new MeshError(
        'MESH0210',
        `an exported archive is followed by ${magic}, expected ${EXPORT_MAGIC}`,
      )
    const path = await this.path()
    const references = [...new Set(await this.paths())].toSorted()
    const deriver = (await this.text()).split('/').at(-1)
    if ((await this.number()) === 1) await this.text() // Skip a signature of Nix 1, as Nix does.
    return { path, entry, nar, references, ...uploadFieldsOf(path, { signatures: [], deriver }) }
  }

  /** Streams an archive of an unknown size, up to its last parenthesis. Only the store checks its grammar. */
  async *#archive(): AsyncGenerator<Uint8Array> {
    let words = [encodeNarString(await this.string(NAR_KEYWORD_BYTES_MAX))]
    let depth = 0
    do {
      const word = await this.string(NAR_KEYWORD_BYTES_MAX)
      const keyword = word.toString('latin1')
      words.push(encodeNarString(word))
      if (keyword === '(') depth += 1
      if (keyword === ')') depth -= 1
      const sizeBytes = NAR_VALUE_KEYWORDS.has(keyword) ? await this.number() : undefined
      if (sizeBytes !== undefined) words.push(encodeNarNumber(sizeBytes))
      if (sizeBytes === undefined && depth > 0 && words.length < NAR_WORDS_AT_ONCE) continue
      yield Buffer.concat(words)
      words = []
      if (sizeBytes !== undefined) yield* this.content(sizeBytes + paddingOf(sizeBytes))
    } while (depth > 0)
  }

  /** Streams the contents of length-prefixed frames, up to an empty frame. */
  async *frames(): AsyncGenerator<Uint8Array> {
    for (let size = await this.number(); size > 0; size = await this.number())
      yield* this.content(size)
  }
}

/** A `.drv` file sent here only serves a build at this node, so its signatures and other metadata are not indexed. */
const uploadFieldsOf = (
  path: string,
  info: Parameters<typeof uploadInfoOf>[0],
): Pick<PathInfo, 'upload'> => (isDerivation(path) ? {} : { upload: uploadInfoOf(info) })

/** Returns `text` if it is a store path. Throws MESH0210 otherwise. */
export function storePath(text: string): string {
  if (parseNixPath(text) !== undefined) return text
  throw new MeshError(
    'MESH0210',
    `${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))} is in no store`,
  )
}

/** Returns the deriver as both protocols send it: a whole path, or an empty text. */
export const deriverPathOf = ({ path, upload }: PathInfo): string =>
  upload?.deriver === undefined ? '' : `${dirname(path)}/${upload.deriver}`

/** A value of a response. An array is a list of strings. */
export type CommandField = number | string | Uint8Array | readonly string[]

export const encodeFields = (fields: readonly CommandField[]): Buffer =>
  Buffer.concat(
    fields.map((field) => {
      if (typeof field === 'number') return encodeNarNumber(field)
      return typeof field === 'string' || field instanceof Uint8Array
        ? encodeNarString(field)
        : encodeFields([field.length, ...field])
    }),
  )
