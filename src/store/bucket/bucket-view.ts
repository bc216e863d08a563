/** A node's cached view of a bucket: the last listing, the holds, and the pack index. */
import type { Logger } from 'pino'
import type * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import {
  decodeRecord,
  packHeaderBytesOf,
  BucketHold,
  PackHeader,
  packKey,
  parseKey,
  RECORD_BYTES_MAX,
} from '../../wire/caches/bucket-format.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { PACKS_MAX, type BucketInventory } from './collect-plan.ts'
import { FailedObjectTracker } from './failed-object-tracker.ts'
import type { BucketClient } from './bucket-client.ts'
import type { PackIndex } from './pack-index.ts'

const READS_AT_ONCE = 8
const LISTED_MAX = 4 * PACKS_MAX
const DAMAGED_MAX = 10_000

export interface ListedHold {
  readonly key: string
  readonly digest: Digest
  /** The parsed hold; undefined if its object is corrupt or unreadable. */
  readonly hold: BucketHold | undefined
}

interface ViewDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly objects: BucketClient
  readonly index: PackIndex
}

/** A cached listing of a bucket. One task refreshes it and writes to the bucket; any number of others read. */
export class BucketView implements BucketInventory {
  packs = new Map<string, number>()
  doomed: ReadonlySet<string> = new Set()
  held: ReadonlySet<string> = new Set()
  hasUnreadHold = false
  holds: ReadonlyMap<string, ListedHold> = new Map()
  /** When the last complete listing of the bucket began. */
  refreshedAtMs: number | undefined
  /** The keys of damaged objects, with the time at which each was found. */
  readonly damaged = new BoundedMap<string, number>(DAMAGED_MAX)
  readonly unreadable: FailedObjectTracker
  readonly undeletable: FailedObjectTracker
  /** Removed pins by tombstone key, oldest first. */
  tombstones = new Map<string, string>()
  /** Packs that disappeared without this node seeing a deletion mark. The bucket's writer empties the set. */
  readonly vanished = new Set<string>()
  readonly #deps: ViewDeps

  constructor(deps: ViewDeps) {
    this.#deps = deps
    this.unreadable = new FailedObjectTracker(deps, 'read')
    this.undeletable = new FailedObjectTracker(deps, 'delete')
  }

  get objectCount(): number {
    return this.packs.size + this.doomed.size + this.holds.size
  }

  /** Whether a pack exists, is intact and is not marked for deletion, so that a hold may reference it. */
  isSound(pack: string): boolean {
    const isFaulty = this.damaged.has(packKey(pack)) || this.unreadable.has(packKey(pack))
    return this.packs.has(pack) && !this.doomed.has(pack) && !isFaulty
  }

  /** Returns false if the server refuses to delete this one object. */
  async delete(key: string, signal: AbortSignal): Promise<boolean> {
    if (this.undeletable.isDeferred(key)) return false
    try {
      await this.#deps.objects.delete(key, signal)
      return true
    } catch (error) {
      if (await this.undeletable.record(key, error, signal)) return false
      throw error
    }
  }

  noteDamage(key: string): void {
    const { clock, log, objects } = this.#deps
    if (!this.damaged.has(key)) log.error({ bucket: objects.url, key }, 'object is damaged')
    this.damaged.setNewest(key, clock.nowMs())
  }

  /**
   * Lists the bucket and reads new holds and pack headers. A pack's deletion mark is listed before it and deleted after
   * it, so a pack listed without a mark had none when the listing began.
   */
  async refresh(signal: AbortSignal): Promise<void> {
    const { clock, objects } = this.#deps
    const startMs = clock.nowMs()
    const packs = new Map<string, number>()
    const doomed = new Set<string>()
    const listedHolds: { key: string; digest: Digest; sizeBytes: number }[] = []
    const tombstones = new Map<string, string>()
    const faults = [this.damaged, this.unreadable.failures, this.undeletable.failures]
    const gone = new Set(faults.flatMap((byKey) => [...byKey.keys()]))
    let count = 0
    for await (const { key, sizeBytes } of objects.list(signal)) {
      if (++count > LISTED_MAX)
        throw new MeshError(
          'MESH0512',
          `${objects.url} has over ${LISTED_MAX} objects below v1/; give mesh a prefix of its own`,
        )
      gone.delete(key)
      const name = parseKey(key)
      if (name?.kind === 'pack') packs.set(name.pack, sizeBytes)
      else if (name?.kind === 'doom') doomed.add(name.pack)
      else if (name?.kind === 'tombstone') tombstones.set(key, name.pinning)
      else if (name?.kind === 'hold') listedHolds.push({ key, digest: name.digest, sizeBytes })
    }
    const read = await mapLimited(
      listedHolds,
      READS_AT_ONCE,
      async ({ key, digest, sizeBytes }) => {
        const hold =
          this.holds.get(key)?.hold ?? (await this.#read(BucketHold, key, sizeBytes, signal))
        return hold === 'absent'
          ? []
          : [{ key, digest, hold: hold === 'unusable' ? undefined : hold }]
      },
    )
    const holds = read.flat()
    for (const pack of this.#deps.index.packs.keys())
      if (!packs.has(pack) && !doomed.has(pack) && !this.doomed.has(pack)) this.vanished.add(pack)
    this.packs = packs
    this.doomed = doomed
    this.tombstones = tombstones
    this.holds = new Map(holds.map((listed) => [listed.key, listed]))
    this.held = new Set(holds.flatMap(({ hold }) => hold?.packs ?? []))
    this.hasUnreadHold = holds.some(({ hold }) => hold === undefined)
    for (const key of gone) for (const byKey of faults) byKey.delete(key)
    await this.#updateIndex(signal)
    this.refreshedAtMs = startMs
  }

  /** Indexes the newest packs first, since their blobs are requested first. */
  async #updateIndex(signal: AbortSignal): Promise<void> {
    const { index } = this.#deps
    for (const pack of index.packs.keys()) if (!this.packs.has(pack)) await index.remove(pack)
    const fresh = [...this.packs.keys()]
      .filter((pack) => !index.packs.has(pack) && !this.unreadable.has(packKey(pack)))
      .toReversed()
    for (let at = 0; at < fresh.length; at += READS_AT_ONCE)
      await this.#readHeads(fresh.slice(at, at + READS_AT_ONCE), signal)
    // Thousands of packs may be unreadable in cold storage, so stop retrying once retries fail.
    const failed = [...this.unreadable.failures.keys()]
      .map(parseKey)
      .flatMap((name) => (name?.kind === 'pack' ? name.pack : []))
    for (let at = 0; at < failed.length; at += READS_AT_ONCE)
      if (!(await this.#readHeads(failed.slice(at, at + READS_AT_ONCE), signal))) break
  }

  /** Reads and indexes the packs' headers. Returns true if any read succeeded. */
  async #readHeads(packs: readonly string[], signal: AbortSignal): Promise<boolean> {
    const { index } = this.#deps
    const heads = await mapLimited(packs, READS_AT_ONCE, async (pack) => ({
      pack,
      head: await this.#read(PackHeader, packKey(pack), packHeaderBytesOf(pack), signal),
    }))
    for (const { pack, head } of heads)
      if (head === 'absent') this.packs.delete(pack)
      else if (head !== 'unusable' && !index.packs.has(pack)) await index.add(pack, head)
    return heads.some(({ head }) => head !== 'unusable')
  }

  async #read<T extends object>(
    schema: z.ZodType<T>,
    key: string,
    sizeBytes: number,
    signal: AbortSignal,
  ): Promise<T | 'absent' | 'unusable'> {
    if (this.unreadable.has(key) ? this.unreadable.isDeferred(key) : this.damaged.has(key))
      return 'unusable'
    const lengthBytes = Math.max(1, Math.min(sizeBytes, RECORD_BYTES_MAX))
    try {
      const body = await this.#deps.objects.read({ key, offsetBytes: 0, lengthBytes }, signal)
      const bytes = body && (await collectBytes(body, lengthBytes))
      this.unreadable.failures.delete(key)
      return bytes === undefined ? 'absent' : decodeRecord(schema, bytes, key)
    } catch (error) {
      if (hasCode(error, 'MESH0210', 'MESH0211')) this.noteDamage(key)
      else if (!(await this.unreadable.record(key, error, signal))) throw error
      return 'unusable'
    }
  }
}
