/** The fields of etcd's gRPC API (etcdserverpb, version 3) that mesh uses. */
import { BinaryReader } from '@bufbuild/protobuf/wire'
import { MeshError, messageOf } from '../../base/errors.ts'
import {
  bool,
  bytes,
  encode,
  int,
  part,
  parts,
  set,
  text,
  type Message,
} from '../../gateway/grpc/protobuf.ts'

export const RANGE = { key: text(1), end: text(2), limit: int(3), revision: int(4) }
export const RANGE_ANSWER = { rows: parts(2), hasMore: bool(3) }
export const ROW = {
  key: text(1),
  createdAt: int(2),
  modifiedAt: int(3),
  value: bytes(5),
  lease: int(6),
}
export const TXN = { conditions: parts(1), changes: parts(2) }
export const TXN_ANSWER = { succeeded: bool(2) }
export const COMPACTION = { revision: int(1) }
export const LEASE_GRANT = { ttlSeconds: int(1), id: int(2) }
export const LEASE = { id: int(1) }
export const LEASE_ANSWER = { ttlSeconds: int(3) }
export const LOGIN = { user: text(1), password: text(2) }
export const LOGIN_ANSWER = { token: text(2) }

const HEADER = bytes(1)
const HEADER_REVISION = 3
const COMPARE = { target: int(2), key: text(3), createdAt: int(5), modifiedAt: int(6) }
const TARGETS = { createdAt: 1, modifiedAt: 2 }
const PUT = { key: text(1), value: bytes(2), lease: int(3) }
const DELETE = { key: text(1), end: text(2) }
const OPERATION = { put: part(2), delete: part(3) }

/** The key was created, or last modified, at this revision; 0 means that it is absent. */
export type Condition = readonly [key: string, field: keyof typeof TARGETS, revision: number]

export const compareOf = (prefix: string, [key, field, revision]: Condition): Uint8Array =>
  encode(
    set(COMPARE.target, TARGETS[field]),
    set(COMPARE.key, prefix + key),
    set(COMPARE[field], revision),
  )

export const putOf = (key: string, value: Uint8Array, lease: number): Uint8Array =>
  encode(
    set(OPERATION.put, encode(set(PUT.key, key), set(PUT.value, value), set(PUT.lease, lease))),
  )

export const deleteOf = (key: string, end: string): Uint8Array =>
  encode(set(OPERATION.delete, encode(set(DELETE.key, key), set(DELETE.end, end))))

/** The header is read by hand, since its ids of cluster and member do not fit into a number. */
export function revisionOf(answer: Message): number {
  const reader = new BinaryReader(answer.get(HEADER))
  try {
    while (reader.pos < reader.len) {
      const [no, type] = reader.tag()
      if (no === HEADER_REVISION) return Number(reader.int64())
      reader.skip(type, no)
    }
  } catch (error) {
    throw new MeshError('MESH0117', `the header of etcd's answer is damaged: ${messageOf(error)}`)
  }
  return 0
}
