/** Small files that only their Unix user may access, such as keys: permissions are checked, and writes are atomic. */
import { fstatSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import { openFile } from './file-io.ts'
import { makeDirectories } from './make-directories.ts'
import { replaceFileAsync } from './replace-file.ts'

/** Creates a private directory if needed. Throws MESH0104 if other users can access it. */
export async function openPrivateDirectory(path: string): Promise<void> {
  await makeDirectories(path, 0o700)
  refuseOthers(path, statSync(path), '700')
}

/** Reads a private file; undefined if it is missing. Throws MESH0104 if other users can access it. */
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
 * Decodes an object from a private file or other source; undefined if it is missing. Throws MESH0109 if it is corrupt,
 * with `without` as the stated consequence of removing the file.
 */
export function readPrivateObject<T>(
  schema: Parameters<typeof decodeObject<T>>[0],
  source: string | { readonly where: string; read(): Uint8Array | undefined },
  { holds, without }: { readonly holds: string; readonly without: string },
): T | undefined {
  const [path, bytes] =
    typeof source === 'string' ? [source, readPrivate(source)] : [source.where, source.read()]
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

/** Writes a private file atomically and durably. */
export const writePrivate = (
  directory: string,
  name: string,
  bytes: Uint8Array | string,
): Promise<void> => replaceFileAsync(join(directory, name), bytes, 0o600)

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
