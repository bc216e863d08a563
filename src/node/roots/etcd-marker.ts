/**
 * The marker file `identity/etcd`, which records that this root's state is in etcd, and where. It keeps the root from
 * running on stale local state.
 */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as z from 'zod'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { NodeName } from '../../wire/core/names.ts'
import { EtcdLocation } from '../../wire/trust/roots.ts'
import { Role, ROLES } from '../../wire/trust/roles.ts'
import { identityDirectory } from '../process/identity.ts'
import { fileDocument } from '../state/documents.ts'
import { StateVersion } from './position.ts'

const FILE = 'etcd'

const Marker = EtcdLocation.extend({
  v: z.literal(1),
  instance: z.string(),
  /** Whether this root has never seen its state in etcd, and so may seed it. */
  mayFound: z.boolean(),
  /** The roles in the token with which this root joined; they replace the default roles. */
  roles: z.array(Role).max(ROLES.length).optional(),
  /** The name that the root has joined with, which replaces the host name. */
  name: NodeName.optional(),
  /** The latest state version that this root has seen; may lag by a few seconds. */
  seen: StateVersion.optional(),
  /** Set if the process restarted itself after leading. Unlike a manual start, that does not approve an etcd rollback. */
  isRestarting: z.boolean().optional(),
  /** Whether this root was removed. Stored locally, so that a rollback of etcd does not undo the removal. */
  isRemoved: z.boolean().optional(),
})
export type EtcdEnrollment = z.infer<typeof Marker>

export const isEnrolledInEtcd = (data: string): boolean =>
  existsSync(join(identityDirectory(data), FILE))

export const readEtcdEnrollment = (data: string): EtcdEnrollment | undefined =>
  readPrivateObject(Marker, join(identityDirectory(data), FILE), {
    holds: 'the address of etcd',
    without: 'then start the root with --etcd',
  })

/** Returns a writer for the marker file. Writes are applied in call order. */
export function etcdEnrollmentWriter(data: string): {
  write(marker: EtcdEnrollment): Promise<void>
} {
  const document = fileDocument(identityDirectory(data), FILE)
  return { write: (marker) => document.write(() => encodeObject(Marker, marker)) }
}

export const removeEtcdEnrollment = (data: string): Promise<void> =>
  rm(join(identityDirectory(data), FILE), { force: true })
