/** Packs and holds of a bucket: a bad object never gives wrong bytes, and never hides the other objects. */
import assert from 'node:assert/strict'
import { hasCode } from '../../../src/base/errors.ts'
import {
  packHeaderBytesOf,
  objectId,
  packKey,
  packName,
} from '../../../src/wire/caches/bucket-format.ts'
import { digestBytes, refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { Dice } from '../../sim/dice.ts'
import { memoryObjects, openNode } from '../../store/bucket/memory-objects.ts'
import { never } from '../../store/support.ts'
import { mutated, randomBytes } from '../mutate.ts'
import { BYTES, cbor, type Target } from '../target.ts'

const MAGIC_BYTES = 14
const BODY_AT = MAGIC_BYTES + 32
const INTACT = Buffer.from('in another pack')
const BLOBS = [1, 40, 300].map((size) => randomBytes(new Dice(size), size))

/** Most changes get a valid checksum, since they would otherwise never reach the decoder. */
function changedRecord(dice: Dice, record: Buffer): Buffer {
  if (dice.chance(0.2)) return Buffer.from(mutated(dice, [record], BYTES))
  const body = mutated(dice, [record.subarray(BODY_AT)], cbor())
  return Buffer.concat([record.subarray(0, MAGIC_BYTES), digestBytes(sha256(body)), body])
}

export const BUCKET: readonly Target[] = [
  {
    name: 'bucket-objects',
    isStore: true,
    async start() {
      const all = new Map<string, Buffer>()
      const node = await openNode(memoryObjects(all), 2 ** 30)
      await node.save(...BLOBS)
      await node.pin(INTACT)
      const [plain, held, hold] = all
      assert(plain && held && hold)
      const headBytes = packHeaderBytesOf(plain[0])
      let count = 0
      return {
        async play(dice) {
          const id = objectId(++count, new Uint8Array(8))
          const head = changedRecord(dice, plain[1].subarray(0, headBytes))
          const pieces = mutated(dice, [plain[1].subarray(headBytes)], BYTES)
          all.clear()
          all.set(...held)
          all.set(packKey(packName(id, 'plain', head.byteLength)), Buffer.concat([head, pieces]))
          all.set(hold[0].replace(/\..*/, `.${id}`), changedRecord(dice, hold[1]))
          await node.view.refresh(never)
          for (const blob of BLOBS) {
            const read = await node
              .read(refOfBytes(blob))
              .catch((error: unknown) => assert(hasCode(error, 'MESH0501'), String(error)))
            assert.deepEqual(read ?? blob, blob)
          }
          assert.deepEqual(await node.read(refOfBytes(INTACT)), INTACT)
        },
        [Symbol.asyncDispose]: () => node[Symbol.asyncDispose](),
      }
    },
  },
]
