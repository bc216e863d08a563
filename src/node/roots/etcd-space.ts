/**
 * The keys of one mesh in etcd, below its prefix. Each value is encrypted with a key that is derived from the root's, and
 * is bound to its name, so etcd's users can neither read nor forge the state.
 */
import { createCipheriv, createDecipheriv, hkdfSync } from 'node:crypto'
import { MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { asText, encode, set } from '../../gateway/grpc/protobuf.ts'
import type { EtcdClient } from './etcd-client.ts'
import * as m from './etcd-messages.ts'
import * as proto from './etcd-fields.ts'

const FORMAT = 1
const NONCE_BYTES = 12
const TAG_BYTES = 16
const ROWS_AT_ONCE = 2_000

export interface EtcdKeyValue {
  readonly key: string
  readonly value: Buffer
  /** The revision at which the key was created. */
  readonly createdAt: number
  readonly modifiedAt: number
  readonly lease: number
}

export type EtcdMutation =
  | { readonly put: string; readonly value: Uint8Array; readonly lease?: number }
  | { readonly delete: string; readonly end?: string }

/** Returns a key that sorts after every key with the given prefix. */
export const prefixEndOf = (prefix: string): string => `${prefix}\x7f`

export class EtcdKeyspace {
  readonly client: EtcdClient
  readonly prefix: string
  readonly #random: Random
  readonly #key: Uint8Array

  constructor(
    { client, random }: { readonly client: EtcdClient; readonly random: Random },
    { prefix, seed }: { readonly prefix: string; readonly seed: Uint8Array },
  ) {
    this.client = client
    this.prefix = `${prefix}/`
    this.#random = random
    this.#key = new Uint8Array(hkdfSync('sha256', seed, '', 'mesh state in etcd v1', 32))
  }

  /** Reads all keys with the prefix `start` at one revision. Throws MESH0117, MESH0106, or MESH0112 (another mesh). */
  async read(
    start: string,
    how: { readonly limitMs: number; readonly revision?: number },
  ): Promise<{ rows: EtcdKeyValue[]; revision: number }> {
    const rows: EtcdKeyValue[] = []
    let { revision = 0 } = how
    for (let from = start; ; from = `${rows.at(-1)?.key}\0`) {
      const range = encode(
        set(asText(proto.RANGE_REQUEST.key), this.prefix + from),
        set(asText(proto.RANGE_REQUEST.rangeEnd), this.prefix + prefixEndOf(start)),
        set(proto.RANGE_REQUEST.limit, ROWS_AT_ONCE),
        set(proto.RANGE_REQUEST.revision, revision),
      )
      const answer = await this.client.call('KV/Range', range, how.limitMs)
      revision ||= m.revisionOf(answer)
      for (const row of answer.get(proto.RANGE_RESPONSE.kvs)) {
        const key = row.get(asText(proto.KEY_VALUE.key)).slice(this.prefix.length)
        const value = this.#decrypted(key, row.get(proto.KEY_VALUE.value))
        rows.push({
          key,
          value,
          createdAt: row.get(proto.KEY_VALUE.createRevision),
          modifiedAt: row.get(proto.KEY_VALUE.modRevision),
          lease: row.get(proto.KEY_VALUE.lease),
        })
      }
      if (!answer.get(proto.RANGE_RESPONSE.more)) return { rows, revision }
      const last = rows.at(-1)?.key
      if (last === undefined || Buffer.compare(Buffer.from(last), Buffer.from(from)) < 0)
        throw new MeshError(
          'MESH0117',
          `etcd announces more keys below ${this.prefix + start}, and sends no new ones`,
        )
    }
  }

  /** Makes the changes together if all conditions hold, and returns their revision if so. Throws MESH0117. */
  async write(
    conditions: readonly m.TxnCondition[],
    changes: readonly EtcdMutation[],
    limitMs: number,
  ): Promise<number | undefined> {
    const { prefix } = this
    const operations = changes.map((change) =>
      'put' in change
        ? m.encodeTxnPut(
            prefix + change.put,
            this.#encrypted(change.put, change.value),
            change.lease ?? 0,
          )
        : m.encodeTxnDelete(
            prefix + change.delete,
            change.end === undefined ? '' : prefix + change.end,
          ),
    )
    const compares = conditions.map((condition) => m.encodeTxnCompare(prefix, condition))
    const txn = encode(
      set(proto.TXN_REQUEST.compare, compares),
      set(proto.TXN_REQUEST.success, operations),
    )
    const answer = await this.client.call('KV/Txn', txn, limitMs)
    return answer.get(proto.TXN_RESPONSE.succeeded) ? m.revisionOf(answer) : undefined
  }

  #encrypted(key: string, value: Uint8Array): Uint8Array {
    const nonce = this.#random.bytes(NONCE_BYTES)
    const cipher = createCipheriv('aes-256-gcm', this.#key, nonce).setAAD(Buffer.from(key))
    return Buffer.concat([
      Buffer.of(FORMAT),
      nonce,
      cipher.update(value),
      cipher.final(),
      cipher.getAuthTag(),
    ])
  }

  #decrypted(key: string, bytes: Uint8Array): Buffer {
    const where = this.prefix + key
    if (bytes[0] === FORMAT + 1)
      throw new MeshError('MESH0106', 'a newer version of mesh has written the state in etcd', {
        where,
        hints: ['upgrade this root'],
      })
    try {
      const nonce = bytes.subarray(1, 1 + NONCE_BYTES)
      const decipher = createDecipheriv('aes-256-gcm', this.#key, nonce, {
        authTagLength: TAG_BYTES,
      })
      decipher.setAAD(Buffer.from(key)).setAuthTag(bytes.subarray(-TAG_BYTES))
      const value = decipher.update(bytes.subarray(1 + NONCE_BYTES, -TAG_BYTES))
      decipher.final()
      return value
    } catch {
      throw new MeshError(
        'MESH0112',
        "a key in etcd is damaged, or belongs to another mesh than this root's",
        {
          where,
          hints: [
            'to add this root to that mesh: mesh token create --role root there',
            'for a mesh of its own: --etcd-prefix /NAME',
          ],
        },
      )
    }
  }
}
