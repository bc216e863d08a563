/** Builds the transactions of etcd's gRPC API, and reads the header of its responses. */
import { BinaryReader } from '@bufbuild/protobuf/wire'
import { MeshError, messageOf } from '../../base/errors.ts'
import { asText, bytes, encode, set, type Message } from '../../gateway/grpc/protobuf.ts'
import * as proto from './etcd-fields.ts'

/** The header is the first field of every response. */
const HEADER = bytes(proto.TXN_RESPONSE.header.no)
const TARGETS = {
  createdAt: [proto.COMPARE_COMPARE_TARGET.create, proto.COMPARE.createRevision],
  modifiedAt: [proto.COMPARE_COMPARE_TARGET.mod, proto.COMPARE.modRevision],
} as const

/** A transaction condition: the key was created or last modified at this revision. 0 means that it is absent. */
export type TxnCondition = readonly [key: string, field: keyof typeof TARGETS, revision: number]

export const encodeTxnCompare = (
  prefix: string,
  [key, field, revision]: TxnCondition,
): Uint8Array =>
  encode(
    set(proto.COMPARE.target, TARGETS[field][0]),
    set(asText(proto.COMPARE.key), prefix + key),
    set(TARGETS[field][1], revision),
  )

export const encodeTxnPut = (key: string, value: Uint8Array, lease: number): Uint8Array =>
  encode(
    set(
      proto.REQUEST_OP.requestPut,
      encode(
        set(asText(proto.PUT_REQUEST.key), key),
        set(proto.PUT_REQUEST.value, value),
        set(proto.PUT_REQUEST.lease, lease),
      ),
    ),
  )

export const encodeTxnDelete = (key: string, end: string): Uint8Array =>
  encode(
    set(
      proto.REQUEST_OP.requestDeleteRange,
      encode(
        set(asText(proto.DELETE_RANGE_REQUEST.key), key),
        set(asText(proto.DELETE_RANGE_REQUEST.rangeEnd), end),
      ),
    ),
  )

/** Returns a response's revision. Parses the header by hand, since its 64-bit IDs do not fit into a number. */
export function revisionOf(answer: Message): number {
  const reader = new BinaryReader(answer.get(HEADER))
  try {
    while (reader.pos < reader.len) {
      const [no, type] = reader.tag()
      if (no === proto.RESPONSE_HEADER.revision.no) return Number(reader.int64())
      reader.skip(type, no)
    }
  } catch (error) {
    throw new MeshError('MESH0117', `the header of etcd's answer is damaged: ${messageOf(error)}`)
  }
  return 0
}
