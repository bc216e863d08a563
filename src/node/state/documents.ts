/** Small parts of the durable state, each of which is read once and written whole. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { readPrivate, writePrivate } from '../../io/fs/private-file.ts'
import { identityDirectory } from '../process/identity.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

export const DOCUMENTS = [
  'trust-facts',
  'secrets',
  'machines',
  'caches',
  'oidc-tokens',
  'known-nodes',
  'removed-roots',
  'withdrawals',
  'settings',
  'restored',
] as const
type DocumentName = (typeof DOCUMENTS)[number]

export interface Document {
  /** The document's location, for error messages. */
  readonly where: string
  /** Returns the contents, or undefined if the document was never written. */
  read(): Uint8Array | undefined
  /** Resolves when the bytes are durable. Writes take effect in the order of their calls. */
  write(bytes: () => Uint8Array): Promise<void>
}

export type Documents = (name: DocumentName) => Document

export const KNOWN_NODES_FILE = 'known-nodes.json'

/** Stores documents as files in a data directory. Reading throws MESH0104 if other users can read a private file. */
export const fileBackedDocuments =
  (data: string): Documents =>
  (name) =>
    name === 'known-nodes'
      ? fileDocument(data, KNOWN_NODES_FILE, readPublic)
      : fileDocument(identityDirectory(data), name)

export function fileDocument(
  directory: string,
  name: string,
  read: (path: string) => Uint8Array | undefined = readPrivate,
): Document {
  const where = join(directory, name)
  const writes = new SerialQueue()
  return {
    where,
    read: () => read(where),
    write: (bytes) => writes.run(() => writePrivate(directory, name, bytes())),
  }
}

function readPublic(path: string): Uint8Array | undefined {
  try {
    return readFileSync(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}
