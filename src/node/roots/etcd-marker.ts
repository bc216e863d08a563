/** `identity/etcd` says that the state of this root is in etcd, and where. The root then never runs on an older local state. */
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import * as z from 'zod'
import { readPrivateObject, writePrivate } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { EtcdPlace } from '../../wire/roots.ts'
import { identityDirectory } from '../process/identity.ts'

const FILE = 'etcd'

const Marker = EtcdPlace.extend({
  v: z.literal(1),
  instance: z.string(),
  /** This root has not seen its state in etcd yet, and may bring it in. */
  mayFound: z.boolean(),
})
export type EtcdMarker = z.infer<typeof Marker>

export const hasMarker = (data: string): boolean => existsSync(join(identityDirectory(data), FILE))

export const readMarker = (data: string): EtcdMarker | undefined =>
  readPrivateObject(Marker, join(identityDirectory(data), FILE), {
    holds: 'the address of etcd',
    without: 'then start the root with --etcd',
  })

export const writeMarker = (data: string, marker: EtcdMarker): Promise<void> =>
  writePrivate(identityDirectory(data), FILE, encodeObject(Marker, marker))

export const removeMarker = (data: string): Promise<void> =>
  rm(join(identityDirectory(data), FILE), { force: true })
