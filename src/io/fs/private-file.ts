/** Small files that only their Unix user may access, such as keys: permissions are checked, and writes are atomic. */
import { fstatSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import { openFile } from './file-io.ts'
import { makeDirectories } from './make-directories.ts'
import { replaceFileLater } from './replace-file.ts'

/** Makes a directory for such files. Throws MESH0104 when others have access to it. */
export async function openPrivateDirectory(path: string): Promise<void> {
  await makeDirectories(path, 0o700)
  refuseOthers(path, statSync(path), '700')
}

/** Undefined when there is none. Throws MESH0104 when others have access to it. */
export function readPrivate(path: string): Buffer | undefined {
  try {
    using file = openFile(path, 'r')
    refuseOthers(path, fstatSync(file.fd), '600')
    return readFileSync(file.fd)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/**
 * Reads an encoded object from a file; undefined when there is no file. Throws MESH0109 for a damaged file; `without`
 * tells in the message what happens to the node if the file is removed.
 */
export async function readPrivateObject<T>(
  schema: Parameters<typeof decodeObject<T>>[0],
  path: string,
  { holds, without }: { readonly holds: string; readonly without: string },
): Promise<T | undefined> {
  const bytes = readPrivate(path)
  if (bytes === undefined) return undefined
  try {
    return decodeObject(schema, bytes, holds)
  } catch (error) {
    throw new MeshError('MESH0109', `the file with ${holds} is damaged: ${messageOf(error)}`, {
      where: path,
      cause: error,
      hints: [
        'put the file back from a backup',
        `or move it away: mv ${path} ${path}.damaged; ${without}`,
      ],
    })
  }
}

/** After a crash at any moment there is the whole file, or what was there before. */
export const writePrivate = (
  directory: string,
  name: string,
  bytes: Uint8Array | string,
): Promise<void> => replaceFileLater(join(directory, name), bytes, 0o600)

/** A private file that is written whole whenever what it holds has changed: one write at a time. */
export class PrivateFile {
  readonly #directory: string
  readonly #name: string
  #last: Promise<void> = Promise.resolve()

  constructor(directory: string, name: string) {
    this.#directory = directory
    this.#name = name
  }

  /** `bytes` is called when the writes before it are done. */
  write(bytes: () => Uint8Array): Promise<void> {
    const write = (): Promise<void> => writePrivate(this.#directory, this.#name, bytes())
    this.#last = this.#last.then(write, write)
    return this.#last
  }
}

function refuseOthers(path: string, { mode }: { readonly mode: number }, right: string): void {
  if ((mode & 0o077) === 0) return
  const observed = (mode & 0o777).toString(8)
  throw new MeshError(
    'MESH0104',
    `other users can access secret files here: mode ${observed} instead of ${right}`,
    {
      where: path,
      hints: [
        `chmod ${right} ${path}`,
        'and if somebody may have read a key there, remove it: another one is made',
      ],
    },
  )
}
