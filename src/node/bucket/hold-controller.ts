/**
 * Maintains a hold (an object that protects packs from collection) in the bucket for each local pin and named image,
 * and repairs the holds of other nodes. Pins outlive their node: any node with the bucket can list and remove them.
 */
import { backoffMs } from '../../base/backoff.ts'
import type { Clock } from '../../base/clock.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import type { ListedHold } from '../../store/bucket/bucket-view.ts'
import type { BucketWriter } from '../../store/bucket/bucket-writer.ts'
import type { StoredPin, Pins } from '../../store/retention/pins.ts'
import {
  objectId,
  pinIdOf,
  tombstoneKey,
  type BucketHold,
} from '../../wire/caches/bucket-format.ts'
import type { BucketPollResponse } from '../../wire/blobs/bucket.ts'
import { cidOf, type Digest } from '../../wire/core/digest.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { applyRemoteUnpins } from './follow-unpins.ts'
import { gatherBlobs, type GatherBlobsDeps } from './gatherer.ts'
import type { OpenBucket } from './open-bucket.ts'

const RETRY = { firstMs: 10_000, maxMs: 600_000 }
/** Maximum number of holds saved per round, so that saving results is not starved. */
const HOLDS_PER_ROUND = 16
/** Maximum number of tombstones kept. A node that misses more unpins while offline may restore a removed pin. */
const TOMBSTONES_MAX = 1_000
/** Matches the labels of pins that a root created for images. These pins follow the root's image list. */
const IMAGE_LABEL = /^image \S+ for 12D3KooW\w+$/

export const isImagePin = ({ label }: Pin): boolean => IMAGE_LABEL.test(label)

type Wanted = Omit<BucketHold, 'packs'>

interface HoldKeeperDeps extends Pick<OpenBucket, 'objects' | 'view'>, GatherBlobsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly writer: BucketWriter
  readonly pins: Pick<Pins, 'list' | 'find' | 'add' | 'remove'>
  /** Returns the named images, or undefined unless the root has chosen this node to save them. */
  readonly images: () => BucketPollResponse['images']
  readonly lost: () => BucketPollResponse['lost']
  readonly refresh: (signal: AbortSignal) => Promise<void>
}

interface Failure {
  readonly count: number
  readonly againAtMs: number
  readonly problem: string
}

const nameOf = ({ reason, digest }: Wanted): string => `${reason} ${digest}`

export class BucketHoldController {
  readonly #deps: HoldKeeperDeps
  readonly #failures = new Map<string, Failure>()
  /** Keys of holds that this node has deleted but that are still in the cached listing. */
  readonly #deleted = new Set<string>()
  /** The pin that is being written, and whether it was removed meanwhile. */
  #writing: { readonly digest: Digest; isReleased: boolean } | undefined
  /** The local pins that already existed when a listing of the bucket began. */
  readonly #listedPins = new WeakSet<StoredPin>()

  constructor(deps: HoldKeeperDeps) {
    this.#deps = deps
  }

  get #listed(): ListedHold[] {
    return [...this.#deps.view.holds.values()].filter(({ key }) => !this.#deleted.has(key))
  }

  get #ownPins(): StoredPin[] {
    return this.#deps.pins.list().filter((pin) => !isImagePin(pin))
  }

  held(reason: BucketHold['reason']): Wanted[] {
    const holds = this.#listed.flatMap(({ hold }) => (hold?.reason === reason ? hold : []))
    return [...new Map(holds.map((hold) => [hold.digest, hold])).values()]
  }

  get pins(): Pin[] {
    return this.held('pin').map(pinOf)
  }

  get problem(): string | undefined {
    const [first, ...others] = this.#failures.values()
    return first && first.problem + (others.length > 0 ? `; and ${others.length} more` : '')
  }

  /** The pins and images that have no intact hold in the bucket. */
  get unsaved(): Wanted[] {
    const { clock, writer, images } = this.#deps
    const atWall = new Date(clock.wallMs()).toISOString()
    const all: Wanted[] = [
      ...this.held('pin'),
      ...this.#ownPins.map((pin) => ({ ...pinOf(pin), reason: 'pin' as const })),
      ...(images() ?? []).map(({ name: label, digest, size }): Wanted => {
        return { reason: 'image', kind: 'dir', digest, size, label, atWall }
      }),
    ]
    const wanted = new Map(all.map((one) => [nameOf(one), one]))
    for (const listed of this.#listed)
      if (listed.hold !== undefined && writer.isSound(listed)) wanted.delete(nameOf(listed.hold))
    return [...wanted.values()]
  }

  /** Saves missing holds and deletes obsolete ones. Returns true if more work is ready. */
  async round(signal: AbortSignal): Promise<boolean> {
    const { clock, view, refresh } = this.#deps
    for (const key of this.#deleted) if (!view.holds.has(key)) this.#deleted.delete(key)
    const due = (): Wanted[] =>
      this.unsaved.filter(
        (one) => (this.#failures.get(nameOf(one))?.againAtMs ?? 0) <= clock.nowMs(),
      )
    // List the bucket again before saving pins, since another node may have saved or removed them in the meantime.
    const older = this.#ownPins
    if (due().length > 0 || older.some((pin) => !this.#listedPins.has(pin))) await refresh(signal)
    for (const pin of older) this.#listedPins.add(pin)
    applyRemoteUnpins(this.#deps, older)
    let count = 0
    for (let [next] = due(); next !== undefined; [next] = due()) {
      if (count++ === HOLDS_PER_ROUND) return true
      await this.#save(next, signal)
      applyRemoteUnpins(this.#deps, older)
    }
    const names = new Set(this.unsaved.map(nameOf))
    for (const name of this.#failures.keys()) if (!names.has(name)) this.#failures.delete(name)
    for (const { key } of this.#needless())
      if (await view.delete(key, signal)) this.#deleted.add(key)
    for (const key of [...view.tombstones.keys()].slice(0, -TOMBSTONES_MAX))
      if (await view.delete(key, signal)) view.tombstones.delete(key)
    return false
  }

  async #save(wanted: Wanted, signal: AbortSignal): Promise<void> {
    const { clock, random, writer, objects } = this.#deps
    const { digest, size, kind, reason, label } = wanted
    const writing = { digest, isReleased: false }
    this.#writing = writing
    try {
      for await (const [, refs] of gatherBlobs(this.#deps, [{ digest, size, kind }])) {
        if (refs === undefined) throw new MeshError('MESH0501', 'no connected node has all of it')
        await writer.hold(wanted, refs, signal)
      }
    } catch (error) {
      if (!(error instanceof MeshError) || hasCode(error, 'MESH0108', 'MESH0510', 'MESH0511'))
        throw error
      const count = (this.#failures.get(nameOf(wanted))?.count ?? 0) + 1
      const what = reason === 'image' ? label : cidOf(digest, kind === 'dir' ? 'object' : 'raw')
      this.#failures.set(nameOf(wanted), {
        count,
        againAtMs: clock.nowMs() + backoffMs(random, count, RETRY),
        problem: `the ${reason} ${what} is not saved in ${objects.url}: ${error.code} ${error.message}`,
      })
    } finally {
      this.#writing = undefined
    }
    if (writing.isReleased) await this.release(digest, signal)
  }

  /** Returns obsolete holds: those of images that are no longer named, and broken holds that were replaced. */
  #needless(): ListedHold[] {
    const { view, writer, images } = this.#deps
    const named = images() && new Set(images()?.map(({ digest }) => digest))
    const { sound = [], unsound = [] } = Object.groupBy(this.#listed, (listed) =>
      writer.isSound(listed) ? 'sound' : 'unsound',
    )
    const safe = new Set(sound.flatMap(({ hold }) => (hold ? [nameOf(hold), hold.digest] : [])))
    return [
      ...unsound.filter(
        ({ key, hold, digest }) =>
          !view.unreadable.has(key) && safe.has(hold ? nameOf(hold) : digest),
      ),
      ...this.#listed.filter(
        ({ hold, digest }) =>
          hold?.reason === 'image' && named?.has(digest) === false && !this.#isOfLostTime(hold),
      ),
    ]
  }

  /** Returns whether the hold was written in the time span that a restore from backup lost, allowing for clock skew. */
  #isOfLostTime({ atWall }: BucketHold): boolean {
    const lost = this.#deps.lost()
    const atWallMs = Date.parse(atWall)
    return (
      lost !== undefined &&
      atWallMs > lost.fromWallMs - CLOCK_SKEW_MS_MAX &&
      atWallMs < lost.toWallMs + CLOCK_SKEW_MS_MAX
    )
  }

  /** Removes the pin from the bucket, and returns it if it was there. Throws MESH0510 to MESH0512. */
  async release(digest: Digest, signal: AbortSignal): Promise<Pin | undefined> {
    if (this.#writing?.digest === digest) this.#writing.isReleased = true
    const holds = this.#listed.filter(
      (listed) => listed.digest === digest && listed.hold?.reason !== 'image',
    )
    for (const { key, hold } of holds) {
      // Write the tombstone first. Hold keys are listed first, so a listing without the hold includes the tombstone.
      if (hold !== undefined) await this.#putTombstone(hold, signal)
      await this.#deps.objects.delete(key, signal)
      this.#deleted.add(key)
    }
    const [first] = holds
    return first && pinOf(first.hold ?? { digest, size: 0, kind: 'dir', label: '', atWall: '' })
  }

  async #putTombstone(hold: BucketHold, signal: AbortSignal): Promise<void> {
    const { clock, random, objects } = this.#deps
    const id = objectId(clock.wallMs(), random.bytes(8))
    await objects.put(tombstoneKey(id, pinIdOf(hold)), [], signal)
  }

  /** Whether the cached listing still contains holds that this node has deleted. */
  get hasDeleted(): boolean {
    return this.#deleted.values().some((key) => this.#deps.view.holds.has(key))
  }
}

const pinOf = ({ digest, size, kind, label, atWall }: Pin): Pin => {
  return { digest, size, kind, label, atWall }
}
