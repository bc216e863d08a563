/** Writes a file while the daemon is still fetching it. */
import { hasCode } from '../../base/errors.ts'
import { materialize } from '../../files/materialize.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Client } from '../api/client.ts'
import { ignoreNotFound } from '../api/not-found.ts'

/**
 * Returns undefined, and leaves no file, if the blob was not found, broke off or had wrong bytes. An ordinary download then
 * succeeds, or reports the reason.
 */
export async function tryEarlyDownload(
  client: Pick<Client, 'openEarly'>,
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
    await materialize(() => response, entry, path)
    return entry
  } catch (error) {
    if (hasCode(error, 'ECONNRESET', 'MESH0502')) return undefined
    throw error
  } finally {
    response.destroy()
  }
}
