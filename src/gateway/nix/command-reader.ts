/** Reads the values that Nix's two remote protocols have in common, within limits. */
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'
import { ByteReader } from '../../nix/byte-reader.ts'
import type { NixDerivation } from '../../nix/derivation-text.ts'
import { parseHash } from '../../nix/hash-text.ts'
import { encodeNarNumber, encodeNarString } from '../../nix/nar.ts'
import { readVerifiedNar } from '../../nix/nar-reader.ts'
import { isDerivation, parseNixPath } from '../../nix/store-path.ts'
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
    // A `.drv` file sent here only serves a build at this node, so its signatures and other metadata are not indexed.
    const described = isDerivation(path)
      ? {}
      : { upload: uploadInfoOf({ signatures, deriver, contentAddress }) }
    return { path, nar: { sha256: digest, sizeBytes }, references, ...described }
  }

  /** Unpacks an object's archive into the store. Throws MESH0502 if the archive has another hash. */
  async object(info: PathInfo, store: BlobStore): Promise<UploadedObject> {
    const { nar, path: where } = info
    const content = this.content(nar.sizeBytes)
    return { ...info, entry: await readVerifiedNar(content, store, { nar, where }) }
  }

  /** Streams the contents of length-prefixed frames, up to an empty frame. */
  async *frames(): AsyncGenerator<Uint8Array> {
    for (let size = await this.number(); size > 0; size = await this.number())
      yield* this.content(size)
  }
}

/** Returns `text` if it is a store path. Throws MESH0210 otherwise. */
export function storePath(text: string): string {
  if (parseNixPath(text) !== undefined) return text
  throw new MeshError(
    'MESH0210',
    `${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))} is in no store`,
  )
}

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
