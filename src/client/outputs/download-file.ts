/** Writes a file that the daemon has to fetch: as a copy of the daemon's file, or else while its bytes arrive. */
import { constants } from 'node:fs'
import { copyFile, open, rm } from 'node:fs/promises'
import { hasCode } from '../../base/errors.ts'
import { materialize } from '../../files/materialize.ts'
import { VERIFIED_FILE_HEADER, type Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Client } from '../api/client.ts'
import { ignoreNotFound } from '../api/not-found.ts'

/**
 * Returns undefined, and leaves no file, if the blob was not found, broke off or had wrong bytes. An ordinary download then
 * succeeds, or reports the reason.
 */
export async function tryEarlyDownload(
  client: Pick<Client, 'openEarly' | 'isHere'>,
  {
    digest,
    size,
    executable = false,
  }: { readonly digest: Digest; readonly size?: number; readonly executable?: boolean },
  path: string,
): Promise<Entry | undefined> {
  const response = await ignoreNotFound(client.openEarly(digest, size))
  if (response === undefined) return undefined
  try {
    const entry: Entry = {
      kind: 'file',
      digest,
      size: size ?? Number(response.headers['content-length']),
      executable,
    }
    const verified = client.isHere ? response.headers[VERIFIED_FILE_HEADER] : undefined
    const isCopied =
      typeof verified === 'string' &&
      verified.endsWith(digest) &&
      (await tryCopy(decodeURIComponent(verified), path, entry))
    if (!isCopied) await materialize(() => response, entry, path)
    return entry
  } catch (error) {
    if (hasCode(error, 'ECONNRESET', 'MESH0502')) return undefined
    throw error
  } finally {
    response.destroy()
  }
}

/** Returns false, and leaves no file, after any failure: a client in a container may not see the store. */
async function tryCopy(
  from: string,
  to: string,
  { size, executable }: Extract<Entry, { kind: 'file' }>,
): Promise<boolean> {
  await using file = await open(to, 'wx', executable ? 0o777 : 0o666).catch(() => undefined)
  if (file === undefined) return false
  const copy = async (): Promise<boolean> => {
    const { mode } = await file.stat()
    await copyFile(from, to, constants.COPYFILE_FICLONE)
    await file.chmod(mode)
    return (await file.stat()).size === size
  }
  if (await copy().catch(() => false)) return true
  await rm(to, { force: true })
  return false
}
