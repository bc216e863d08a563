/** All roots of a mesh appear to members as one node. Their shared identity files, except the key, are kept in etcd. */
import { writePrivate } from '../../io/fs/private-file.ts'
import { identityDirectory } from '../process/identity.ts'
import type { Table } from '../state/durable-state.ts'
import { isNewerCaKey } from '../trust/authority-key.ts'
import { identityFilesIn } from './local-state.ts'

const SHARED = ['authority', 'tls.pem', 'record-seq'] as const

/** Filters out the private key and machine-specific files, which must not be stored in etcd. */
export const sharedFiles = (files: Table['rows']): Table['rows'] =>
  new Map([...files].filter(([name]) => name !== 'key' && name !== 'addresses'))

/** Copies the identity files from etcd to disk. A locally rotated CA key is uploaded instead, before it is used. */
export async function loadSharedIdentity(
  data: string,
  files: Table,
  names: readonly string[] = SHARED,
): Promise<void> {
  const local = identityFilesIn(data)
  for (const name of names) {
    const [own, stored] = [local.get(name), files.rows.get(name)]
    if (stored === undefined || (own !== undefined && Buffer.compare(own, stored) === 0)) continue
    if (name === 'authority' && own !== undefined && isNewerCaKey(own, stored))
      await files.write(new Map([[name, own]]))
    else await writePrivate(identityDirectory(data), name, stored)
  }
}

/** Uploads the identity files that startup has created or changed. */
export async function storeIdentity(data: string, files: Table): Promise<void> {
  const changed = [...identityFilesIn(data)].filter(
    ([name, own]) =>
      SHARED.some((one) => one === name) &&
      Buffer.compare(own, files.rows.get(name) ?? new Uint8Array()) !== 0,
  )
  if (changed.length > 0) await files.write(new Map(changed))
}
