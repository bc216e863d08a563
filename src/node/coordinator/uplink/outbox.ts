/**
 * The on-disk queue of requests submitted here for another coordinator. A request that the coordinator does not journal
 * promptly is journaled here before it is acknowledged, and forwarded until the coordinator has it.
 */
import { MeshError } from '../../../base/errors.ts'
import { SerialQueue } from '../../../io/async/serial-queue.ts'
import { LevelReopener } from '../../../store/level-reopener.ts'
import { openLevel, readAll } from '../../../store/open-level.ts'
import { decodeObject, encodeObject } from '../../../wire/codec/cbor.ts'
import { RequestWire } from '../../../wire/work/journal-records.ts'
import { submittedBytes } from '../../../wire/work/signed-submission.ts'

/** Maximum number of queued requests; further submissions fail with MESH0303. */
export const OUTBOX_MAX = 1_000

export interface Outbox extends AsyncDisposable {
  /** Reserves the request's id and a queue slot. Throws MESH0604 if the id is in use, MESH0303 if the queue is full. */
  reserve(request: RequestWire): void
  /** Writes the request to disk. Throws like `reserve`. */
  put(request: RequestWire): Promise<void>
  remove(id: string): Promise<void>
  readonly waiting: ReadonlyMap<string, RequestWire>
}

export async function openOutbox(options: {
  readonly directory: string
  /** Keeps the sources of a waiting request from being evicted. */
  readonly hold?: (request: RequestWire) => Disposable
}): Promise<Outbox> {
  const place = {
    directory: options.directory,
    holds: 'what waits to be sent to the root',
    without: 'requests that the root has not heard of are then forgotten',
  }
  const db = await openLevel(place)
  const reopener = new LevelReopener(db)
  const queue = new SerialQueue()
  /** Serializes database writes. */
  const write = (change: () => Promise<void>): Promise<void> =>
    queue.run(() => reopener.write(change))
  const waiting = new Map<string, RequestWire>()
  for await (const [key, value] of readAll(db, place))
    waiting.set(Buffer.from(key).toString(), decodeObject(RequestWire, value, 'forwarded request'))
  const holds = new Map([...waiting].map(([id, request]) => [id, options.hold?.(request)]))
  /** Reserved requests that are not on disk. */
  const reserved = new Map<string, RequestWire>()
  /** Ids of the requests that are on disk or being written. */
  const written = new Set(waiting.keys())
  const reserve = (request: RequestWire): void => {
    const { id } = request
    const before = waiting.get(id) ?? reserved.get(id)
    if (before !== undefined && !isSame(before, request))
      throw new MeshError('MESH0604', `another request has the id ${id} already`)
    if (before !== undefined) return
    if (waiting.size + reserved.size >= OUTBOX_MAX)
      throw new MeshError(
        'MESH0303',
        `${OUTBOX_MAX} requests wait for the root to be reachable already`,
      )
    reserved.set(id, request)
  }
  const release = (id: string): void => {
    holds.get(id)?.[Symbol.dispose]()
    holds.delete(id)
  }
  return {
    waiting,
    reserve,
    async put(request) {
      const { id } = request
      reserve(request)
      try {
        const value = encodeObject(RequestWire, request)
        written.add(id)
        holds.getOrInsertComputed(id, () => options.hold?.(request))
        await write(() => db.put(Buffer.from(id), value, { sync: true }))
        // Queue the request unless the coordinator accepted it, and so removed it, during the disk write.
        if (written.has(id)) waiting.set(id, request)
      } finally {
        if (!waiting.has(id)) release(id)
        reserved.delete(id)
      }
    },
    async remove(id) {
      release(id)
      waiting.delete(id)
      reserved.delete(id)
      if (written.delete(id)) await write(() => db.del(Buffer.from(id)))
    },
    async [Symbol.asyncDispose]() {
      await queue.settled()
      await db.close()
    },
  }
}

/** Returns whether one request is a client's retry of the other. */
const isSame = (a: RequestWire, b: RequestWire): boolean =>
  a.user === b.user && Buffer.compare(submittedBytes(a), submittedBytes(b)) === 0
