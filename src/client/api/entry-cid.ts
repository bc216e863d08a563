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

type NamedObject = NonNullable<ReturnType<typeof parseCid>>

/** Resolves a CID to a directory or a non-executable file entry, which the daemon fetches. Throws MESH0002 or MESH0601. */
export async function entryOfCid(client: Client, text: string): Promise<Entry> {
  const object = objectOfCid(text)
  const size = await ignoreNotFound(client.sizeOf(object.digest))
  if (size === undefined) throw cidNotFoundError(text)
  return entryOfObject(object, size)
}

/** Throws MESH0002. */
export function objectOfCid(text: string): NamedObject {
  const object = parseCid(text)
  if (object !== undefined) return object
  throw new MeshError(
    'MESH0002',
    `${JSON.stringify(text)} is no CID of a file or directory (bafkrei…, bafyrei… or 64 hex digits)`,
  )
}

export const entryOfObject = ({ kind, digest }: NamedObject, size: number): Entry =>
  kind === 'object'
    ? { kind: 'dir', digest, size }
    : { kind: 'file', digest, size, executable: false }

export const cidNotFoundError = (text: string, moreHints: readonly string[] = []): MeshError =>
  new MeshError('MESH0601', `no node has ${text}, and no mirror of the node that was asked`, {
    hints: [
      `what its mirrors say: mesh mirror test --cid ${text}`,
      'to name another: mesh-node --mirror URL',
      ...moreHints,
    ],
  })
