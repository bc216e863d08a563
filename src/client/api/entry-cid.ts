/** Converts between tree entries and the CIDs by which users name them. */
import { MeshError } from '../../base/errors.ts'
import { cidOf, parseCid } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Client } from './client.ts'
import { ignoreNotFound } from './not-found.ts'

/** Returns the CID of an entry, or undefined for a symlink. */
export function entryCid(entry: Entry): string | undefined {
  return entry.kind === 'symlink'
    ? undefined
    : cidOf(entry.digest, entry.kind === 'dir' ? 'object' : 'raw')
}

/** Resolves a CID to a directory or a non-executable file entry. Throws MESH0002 or MESH0601. */
export async function entryOfCid(client: Client, text: string): Promise<Entry> {
  const object = parseCid(text)
  if (object === undefined)
    throw new MeshError(
      'MESH0002',
      `${JSON.stringify(text)} is no CID of a file or directory (bafkrei…, bafyrei… or 64 hex digits)`,
    )
  const size = await ignoreNotFound(client.sizeOf(object.digest))
  if (size === undefined)
    throw new MeshError(
      'MESH0601',
      `no node has ${text}, and no mirror of the node that was asked`,
      {
        hints: [
          `what its mirrors say: mesh mirror test --cid ${text}`,
          'to name another: mesh-node --mirror URL',
        ],
      },
    )
  return object.kind === 'object'
    ? { kind: 'dir', digest: object.digest, size }
    : { kind: 'file', digest: object.digest, size, executable: false }
}
