/** Downloads the files of store objects that members have sent, and computes what the members claim about them. */
import { BoundedMap } from '../../../base/bounded-map.ts'
import { hasCode, messageOf } from '../../../base/errors.ts'
import { formatSize } from '../../../base/units.ts'
import { CandidateHashSet, ReferenceScanner } from '../../../formats/nix-references.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import type { NixObject } from '../../../nix/archives/closure.ts'
import { isAddressed } from '../../../nix/paths/content-address.ts'
import { contentIdOf, filesIdOf } from '../../../nix/paths/content-id.ts'
import { streamNar, type BlobStreamer, type ChunkConsumer } from '../../../nix/archives/nar.ts'
import { refusal, type Measurement } from '../../../nix/paths/path-origin.ts'
import { provesOwnPath } from '../../../nix/paths/proven-references.ts'
import { hashPartOfPath } from '../../../nix/encoding/store-path.ts'
import type { FsBlobStore } from '../../../store/fs-blob-store.ts'
import { isBlobEntry } from '../../../store/incomplete-entries.ts'
import { pipeBlobReader } from '../../../store/read-blob.ts'
import { openVerified } from '../../../store/verified-blob.ts'
import { Hasher, type BlobRef } from '../../../wire/core/digest.ts'
import type { PathRefusal } from '../../../wire/jobs/nix-object-messages.ts'
import type { Member } from '../../../wire/jobs/path-decisions.ts'
import type { BlobTransfers } from '../../blobs/blobs.ts'
import { WeightedSemaphore } from '../../../store/weighted-semaphore.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'

/** At about 400 bytes each. */
const MEASURED_MAX = 100_000
const OBJECTS_AT_ONCE = 16
/** A small tree that repeats its directories can have an archive of any size. */
const HASHED_BYTES_MAX = 256 * 1024 ** 3
/** A larger object is hashed while it arrives, file by file, so that it evicts nothing. */
const STORED_SHARE_MAX = 1 / 4

interface Deps {
  readonly store: FsBlobStore
  readonly blobs: Pick<BlobTransfers, 'obtainWithin' | 'streamFromTree'>
  readonly nixObjects: Pick<NixObjects, 'pourArchive'>
  readonly signal: AbortSignal
}

interface Order {
  readonly by: Member
  readonly object: NixObject
  /** A closure that contains the object, since nodes announce only that. */
  readonly within: BlobRef
  readonly triesAllHashes: boolean
}

const keyOf = (object: NixObject): string => contentIdOf(object) + filesIdOf(object)

export class ObjectMeter {
  readonly #deps: Deps
  readonly #measured = new BoundedMap<string, Measurement>(MEASURED_MAX)
  readonly #running = new Map<string, Promise<Measurement | PathRefusal>>()
  readonly #turns = new WeightedSemaphore({ bytesMax: OBJECTS_AT_ONCE })

  constructor(deps: Deps) {
    this.#deps = deps
  }

  find(object: NixObject): Measurement | undefined {
    return this.#measured.get(keyOf(object))
  }

  /** Returns a refusal if the files cannot be read. That is not remembered. */
  measure(order: Order): Promise<Measurement | PathRefusal> {
    const key = `${keyOf(order.object)} ${order.triesAllHashes} ${order.by.user}`
    const running =
      this.#running.get(key) ?? this.#measureInTurn(order).finally(() => this.#running.delete(key))
    this.#running.set(key, running)
    return running
  }

  async #measureInTurn(order: Order): Promise<Measurement | PathRefusal> {
    const { by, object } = order
    const { signal } = this.#deps
    try {
      if (object.nar.sizeBytes > HASHED_BYTES_MAX)
        throw new RangeError(
          `it has ${formatSize(object.nar.sizeBytes)}, and the limit is ${formatSize(HASHED_BYTES_MAX)}`,
        )
      const measurement = await this.#turns.run(
        memberOfUser(by.user),
        () => this.#measure(order),
        signal,
      )
      this.#measured.setNewest(keyOf(object), measurement)
      return measurement
    } catch (error) {
      signal.throwIfAborted()
      const code = hasCode(error, 'MESH0210') ? 'MESH0214' : 'MESH0501'
      return refusal(
        code,
        object,
        `cannot be checked by the root: ${messageOf(error).slice(0, 1_000)}`,
      )
    }
  }

  async #measure({ object, within, triesAllHashes }: Order): Promise<Measurement> {
    const { store, blobs, nixObjects, signal } = this.#deps
    const { entry } = object
    const pour: BlobStreamer = async (ref, take) => {
      const reader = await openVerified({ store, fetch: async () => undefined }, ref)
      if (reader !== undefined) return pipeBlobReader(reader, take)
      for await (const piece of blobs.streamFromTree(ref, within, signal)) await take(piece)
    }
    const whole = async (): Promise<Measurement> => {
      using _ = store.retainers.use([entry].filter(isBlobEntry))
      if (isBlobEntry(entry)) await blobs.obtainWithin(entry, within, { peers: [], signal })
      return await scan(object, (take) => nixObjects.pourArchive(object, take, signal))
    }
    const streamed = (): Promise<Measurement> =>
      scan(object, (take) => streamNar(entry, pour, take))
    const isLarge = object.nar.sizeBytes > STORED_SHARE_MAX * store.capacityBytes()
    const measurement = isLarge
      ? await streamed()
      : await whole().catch((error: unknown) => {
          if (!hasCode(error, 'MESH0503')) throw error
          return streamed()
        })
    return triesAllHashes && measurement.nar.sha256 === object.nar.sha256
      ? { ...measurement, isAddressed: await provesOwnPath(object, pour) }
      : measurement
  }
}

/** Stops after the claimed size. */
async function scan(
  object: NixObject,
  stream: (take: ChunkConsumer) => Promise<void>,
): Promise<Measurement> {
  // The path of a source fixes its references, whether its files name them or not.
  const references = isAddressed(object) ? [] : object.references
  const scanner =
    references.length === 0
      ? undefined
      : new ReferenceScanner(new CandidateHashSet(references.map(hashPartOfPath)))
  const hasher = new Hasher()
  let sizeBytes = 0
  const isTooLong = (): boolean => sizeBytes > object.nar.sizeBytes
  await stream(async (piece) => {
    sizeBytes += piece.byteLength
    if (isTooLong()) throw new RangeError('the archive is longer than claimed')
    hasher.update(piece)
    scanner?.update(piece)
  }).catch((error: unknown) => {
    if (!isTooLong()) throw error
  })
  const absentReference = references.find((path) => !scanner?.found.has(hashPartOfPath(path)))
  return { nar: { sha256: hasher.digest(), sizeBytes }, absentReference }
}
