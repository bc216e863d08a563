/** Finds, fetches and adds Nix and Guix store objects across the mesh. */
import { hasCode, MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { sameLists } from '../../base/same-lists.ts'
import { WeightedCache } from '../../base/weighted-cache.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import {
  encodeClosure,
  readClosure,
  type Closure,
  type NixObject,
} from '../../nix/archives/closure.ts'
import type { DrvFile } from '../../nix/derivations/derivation-order.ts'
import { narListingOf, type NarListing } from '../../nix/archives/listing.ts'
import type { BlobStreamer, ChunkConsumer } from '../../nix/archives/nar.ts'
import type { NarInfo } from '../../nix/caches/narinfo.ts'
import type { NixObjectLocation } from '../../nix/graphs/object-plan.ts'
import {
  isDerivation,
  hashPartOfPath,
  hashOf,
  parseNixPath,
} from '../../nix/encoding/store-path.ts'
import type { BlobRange, BlobReader, BlobStore } from '../../store/blob-store.ts'
import { pipeBlobReader } from '../../store/read-blob.ts'
import { openVerified } from '../../store/verified-blob.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { buildOutputOf } from '../../wire/logs/log-record.ts'
import {
  type RegisterNixObjectsResponse,
  type UploadedNarinfoFields,
  type UploadReport,
} from '../../wire/jobs/nix-object-messages.ts'
import { blobOf, sameEntry, type Entry } from '../../wire/core/tree.ts'
import { isAddressed } from '../../nix/paths/content-address.ts'
import { contentIdOf } from '../../nix/paths/content-id.ts'
import type { UpstreamKeys } from '../../nix/caches/upstream-keys.ts'
import type { NarAssembler } from './archive-threads.ts'
import type { KeptArchive, KeptArchives } from './kept-archives.ts'
import { PathLookups, type PathLookupsDeps } from './path-lookups.ts'
import type { UpstreamCacheClient, UpstreamLookup } from '../../nix/caches/upstreams.ts'
import { hashOfArchive, uploadInfoOf, uploadRecordKeyOf, toUploadRecord } from './upload-records.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import { hasLogin } from '../../io/net/external-http.ts'

/** Maximum number of objects whose metadata is cached, at about 1 KiB each. */
const KNOWN_MAX = 50_000
/** Maximum number of objects in the closures that stay parsed. */
const PARSED_OBJECTS_MAX = 30_000
const VERIFIED_DRV_BYTES_MAX = 16 * 1024 * 1024
const LOOKUPS_AT_ONCE = 64
/** The lookups of a closure's objects that fit into one query. */
const REFERENCES_AT_ONCE = 500
/** How long a narinfo request waits for the object's download. If it is still running, the object counts as present. */
const CHECK_MS = 20_000

export interface NixObjectsDeps extends Omit<PathLookupsDeps, 'upstreams'> {
  readonly store: BlobStore
  readonly upstreams: UpstreamCacheClient
  /** Whether a failing upstream is an error instead of a miss, in lookups that do not choose. */
  readonly isStrict: boolean
  /** Brings one blob into the store. `within` is a tree that contains it. Throws MESH0501. */
  readonly obtainBlob: (ref: BlobRef, signal: AbortSignal, within?: BlobRef) => Promise<unknown>
  /** The size of a blob that another endpoint has. */
  readonly sizeAtEndpoints: (digest: Digest) => Promise<number | undefined>
  /** True if another node has all of this content, and this node has room but should not fetch it before a client downloads it. */
  readonly mayFetchLater: (
    object: NixObject,
    signal: AbortSignal,
    within?: BlobRef,
  ) => Promise<boolean>
  /** Downloads an object from an upstream binary cache into the store. */
  readonly fetchNar: (info: NarInfo) => Promise<Entry>
  readonly kept: Pick<KeptArchives, 'received' | 'receivedOf' | 'of'>
  /** Unpacks an archive of the store. Throws MESH0501 if it is gone, and MESH0502 if it has another content. */
  readonly unpack: (archive: KeptArchive, object: Pick<NixObject, 'path' | 'nar'>) => Promise<Entry>
  readonly assemble: NarAssembler
  /** Advertises to other nodes that this node has the blob. */
  readonly announce: (ref: BlobRef) => void
  /** Downloads an entry into the store, recursively. */
  readonly obtain: (entry: Entry, signal: AbortSignal, within?: BlobRef) => Promise<unknown>
}

/** Reports uploads to the coordinator in the name of their client. */
export type UploadReporter = (uploads: UploadReport) => Promise<RegisterNixObjectsResponse>

export interface StoredClosure {
  readonly entry: Extract<Entry, { kind: 'dir' }>
  readonly objects: Closure
  /** The listing and the registration file, without which no path of the closure can be served. */
  readonly metadata: readonly BlobRef[]
}

export interface LocatedNixObject extends NixObject {
  readonly place: StoredClosure
  /** Set if other clients may have another content at the path, or none. */
  readonly isOfSession?: boolean
}

export interface UploadedObject extends NixObject {
  readonly upload?: UploadedNarinfoFields
}

export interface LocateOptions extends Pick<UpstreamLookup, 'fallback'> {
  /** Receives each path that is omitted because an upstream has failed. */
  readonly onFallback?: (path: string, error: unknown) => void
}

/** A `.drv` file whose path and output paths match its text. */
export interface VerifiedDrvFile extends DrvFile {
  /** The hash that represents it in its dependents. */
  readonly hash: string
}

/** What one client has beside the mesh's objects. */
export interface ObjectsOfSession {
  get(hash: string): LocatedNixObject | undefined
  /** Both return the object as `get` does. */
  add(object: LocatedNixObject): LocatedNixObject
  addPrivate(object: LocatedNixObject): LocatedNixObject
  delete(hash: string): void
  /** Asks the root for a closure that has the user's private path. */
  closureOf(hash: string): Promise<BlobRef | undefined>
}

/** What all clients of a node have in common. */
class NodeObjects {
  readonly known = new BoundedMap<string, LocatedNixObject>(KNOWN_MAX)
  /** Objects whose content no node could supply. Builds avoid them until they are uploaded, built or fetched again. */
  readonly lost = new BoundedMap<string, true>(KNOWN_MAX)
  readonly bringing = new Map<string, Promise<NixObject>>()
  readonly loading = new Map<string, Promise<StoredClosure | undefined>>()
  /** By digest, so a client reaches a private closure only through the root's answer to that client. */
  readonly parsed = new WeightedCache<Digest, StoredClosure>(PARSED_OBJECTS_MAX)
  readonly derivations = new WeightedCache<string, VerifiedDrvFile>(VERIFIED_DRV_BYTES_MAX)
  readonly lookups: PathLookups

  constructor(deps: PathLookupsDeps) {
    this.lookups = new PathLookups(deps)
  }
}

export class NixObjects {
  readonly #deps: NixObjectsDeps
  readonly #node: NodeObjects
  readonly #session: ObjectsOfSession | undefined

  constructor(deps: NixObjectsDeps, node = new NodeObjects(deps), session?: ObjectsOfSession) {
    this.#deps = deps
    this.#node = node
    this.#session = session
  }

  /** Returns the objects as one client sees them. */
  forSession(session: ObjectsOfSession): NixObjects {
    return new NixObjects(this.#deps, this.#node, session)
  }

  get upstreamKeys(): UpstreamKeys {
    return this.#deps.upstreams.keys
  }

  /** A remote builder gets a session for each derivation, and each of them needs all `.drv` files below it. */
  verifiedDerivation(path: string): VerifiedDrvFile | undefined {
    return this.#node.derivations.get(path)
  }

  /** Keeps the file for later sessions, unless only this client has it. */
  addVerifiedDerivation(path: string, file: VerifiedDrvFile): void {
    if (this.#session?.get(hashPartOfPath(path)) === undefined)
      this.#node.derivations.set(path, file, file.text.length)
  }

  /** Looks up an object by the hash of its store path. Returns undefined if no node has it. */
  async find(hash: string, signal: AbortSignal): Promise<LocatedNixObject | undefined> {
    const own = this.#session?.get(hash)
    if (own !== undefined) return own
    const shared = await this.#findShared(hash, signal)
    if (shared !== undefined && !this.#node.lost.has(hash)) return shared
    return (await this.#findPrivate(hash, signal)) ?? shared
  }

  async #findPrivate(hash: string, signal: AbortSignal): Promise<LocatedNixObject | undefined> {
    const closure = await this.#session?.closureOf(hash)
    const object = objectIn(closure && (await this.#load(closure, signal)), hash)
    if (object === undefined || this.#node.lost.has(sessionKeyOf(object))) return undefined
    return this.#session?.addPrivate(object)
  }

  async #findShared(hash: string, signal: AbortSignal): Promise<LocatedNixObject | undefined> {
    const cached = this.#node.known.get(hash)
    // If the closure was evicted here, that may have been its last copy, so look it up again.
    const isCached = cached && (await this.#use(cached.place))
    if (!isCached) this.#node.known.delete(hash)
    // The root decides nothing about a `.drv` file, whose path is a hash of its text.
    if (isCached && isDerivation(cached.path) && isAddressed(cached)) return cached
    const isKnown = isCached === true || !!this.#deps.kept.received(hash)
    const { decided, record } = await this.#node.lookups.find(hash, { isKnown })
    if (decided?.isDropped) return undefined
    const known = isCached && this.#node.known.has(hash) ? cached : undefined
    const content = decided?.content
    if (known !== undefined && (content === undefined || content === contentIdOf(known)))
      return known
    const object = await this.#loadObject(hash, (decided ?? record)?.closure, signal)
    return object ?? (decided && this.#loadAfterLoss(hash, decided.closure, signal))
  }

  async #loadAfterLoss(
    hash: string,
    lost: BlobRef,
    signal: AbortSignal,
  ): Promise<LocatedNixObject | undefined> {
    return this.#loadObject(hash, (await this.#node.lookups.afterLoss(hash, lost))?.closure, signal)
  }

  /** Counts as a use of the closure's metadata. Returns whether this node still has its listing. */
  async #use({ entry, metadata }: StoredClosure): Promise<boolean> {
    const missing = await this.#deps.store.missing(metadata)
    return missing.every(({ digest }) => digest !== entry.digest)
  }

  async #loadObject(
    hash: string,
    closure: BlobRef | undefined,
    signal: AbortSignal,
  ): Promise<LocatedNixObject | undefined> {
    const place = closure && (await this.#load(closure, signal))
    return objectIn(place && this.#keep(place), hash)
  }

  /** Looks up objects by store path, and omits those that no node has. */
  async findAll(
    paths: readonly string[],
    signal: AbortSignal,
  ): Promise<Map<string, LocatedNixObject>> {
    const found = new Map<string, LocatedNixObject>()
    await mapLimited(paths, LOOKUPS_AT_ONCE, async (path) => {
      const base = parseNixPath(path)?.base
      const object = base && (await this.find(hashOf(base), signal))
      if (object !== undefined && object !== '' && object.path === path) found.set(path, object)
    })
    return found
  }

  /** Whether all members have this content at its path. */
  async isShared(object: LocatedNixObject, signal: AbortSignal): Promise<boolean> {
    if (object.isOfSession !== true) return true
    const { decided, record } = await this.#node.lookups.find(hashPartOfPath(object.path), {
      isKnown: true,
    })
    if (decided !== undefined) return !decided.isDropped && decided.content === contentIdOf(object)
    const recorded = record && (await this.read(record.closure, signal))?.get(object.path)
    return recorded !== undefined && contentIdOf(recorded) === contentIdOf(object)
  }

  /** Returns the contents and the closure of a path that was just looked up or added. */
  entriesOf(path: string): Entry[] {
    const hash = hashPartOfPath(path)
    const known = this.#session?.get(hash) ?? this.#node.known.get(hash)
    return known === undefined ? [] : [known.entry, known.place.entry]
  }

  /** The signatures, deriver and content address with which these contents were uploaded or built. */
  async uploadInfo(object: NixObject): Promise<UploadedNarinfoFields | undefined> {
    const hash = hashPartOfPath(object.path)
    const { decided, record } = await this.#node.lookups.find(hash, { isKnown: true })
    const own = record && encodeClosure(new Map([[object.path, object]])).entry
    const upload = record?.closure.digest === own?.digest ? record?.upload : undefined
    const deriver = decided?.content === contentIdOf(object) ? decided.deriver : undefined
    return deriver === undefined ? upload : { signatures: [], ...upload, deriver }
  }

  /** Whether the mesh still has the content with which this file was uploaded. */
  async isCurrentUpload(archive: Digest, signal: AbortSignal): Promise<boolean> {
    const { record } = await this.#node.lookups.find(hashOfArchive(archive), { isKnown: false })
    const [uploaded] = (record && (await this.read(record.closure, signal)))?.values() ?? []
    const current = uploaded && (await this.find(hashPartOfPath(uploaded.path), signal))
    return (
      current !== undefined &&
      uploaded !== undefined &&
      contentIdOf(current) === contentIdOf(uploaded)
    )
  }

  /** Fetches an archive that was uploaded to any endpoint, and returns its size. Throws MESH0501. */
  async obtainArchive(digest: Digest, signal: AbortSignal): Promise<number | undefined> {
    const size = (await this.sizeOf(digest)) ?? (await this.#deps.sizeAtEndpoints(digest))
    if (size !== undefined) await this.#deps.obtainBlob({ digest, size }, signal)
    return size
  }

  /** Streams the builder's output from a log blob. Throws MESH0501. */
  async log(log: BlobRef, signal: AbortSignal): Promise<AsyncIterable<Uint8Array>> {
    await this.#deps.obtainBlob(log, signal)
    const open = (): Promise<BlobReader> => this.#open(log, signal)
    // The blob is opened only if the log is read.
    return buildOutputOf({
      async *[Symbol.asyncIterator]() {
        yield* await open()
      },
    })
  }

  async #open(
    ref: BlobRef,
    signal: AbortSignal,
    within?: BlobRef,
    range?: BlobRange,
  ): Promise<BlobReader> {
    const { store, obtainBlob } = this.#deps
    const reader = await openVerified(
      { store, fetch: () => obtainBlob(ref, signal, within) },
      ref,
      range,
    )
    if (reader === undefined) throw new MeshError('MESH0501', `${ref.digest} is gone`)
    return reader
  }

  /** Reads verified blobs, and fetches those that are missing or damaged here. */
  #pourer(signal: AbortSignal, within?: BlobRef): BlobStreamer {
    return async (ref, take) => pipeBlobReader(await this.#open(ref, signal, within), take)
  }

  /** Sends a verified blob from an offset. */
  async pourBlob(
    ref: BlobRef,
    take: ChunkConsumer,
    {
      offsetBytes = 0,
      signal,
    }: { readonly offsetBytes?: number | undefined; readonly signal: AbortSignal },
  ): Promise<void> {
    await pipeBlobReader(await this.#open(ref, signal, undefined, { offsetBytes }), take)
  }

  /** Sends the verified archive of an object that was obtained. Throws MESH0501 and MESH0502. */
  pourArchive(object: NixObject, take: ChunkConsumer, signal: AbortSignal): Promise<void> {
    // Repair a corrupt file by fetching its whole store object, since small files are not in the blob index.
    const source = { store: this.#deps.store, fetch: () => this.obtain(object, signal) }
    const pour: BlobStreamer = async (ref, give) =>
      pipeBlobReader((await openVerified(source, ref)) ?? (await this.#open(ref, signal)), give)
    return this.#deps.assemble(object, pour, take)
  }

  /** Whether the mesh's content of this path is known to be lost. */
  isLost(path: string): boolean {
    return this.#node.lost.has(hashPartOfPath(path))
  }

  /** Whether the object is not known to be lost, and this node has its file or its top directory's listing. */
  async hasRootOf({ path, entry }: NixObject): Promise<boolean> {
    const content = blobOf(entry)
    if (this.isLost(path)) return false
    return content === undefined || (await this.sizeOf(content.digest)) !== undefined
  }

  /** Looks up an object by store path hash. Returns undefined unless some node still has its content. */
  async findServed(hash: string, signal: AbortSignal): Promise<LocatedNixObject | undefined> {
    const { clock, mayFetchLater } = this.#deps
    if (this.#node.lost.has(hash)) return this.findWhole(hash, signal)
    const known = await this.find(hash, signal)
    if (known === undefined || blobOf(known.entry) === undefined) return known
    if (await mayFetchLater(known, signal, treeAround(known))) return known
    return withTimeoutFallback(clock, this.findWhole(hash, signal), {
      limitMs: CHECK_MS,
      late: known,
    })
  }

  /** Looks up an object by store path hash and fetches its content. Returns undefined if no node sends it. */
  async findWhole(hash: string, signal: AbortSignal): Promise<LocatedNixObject | undefined> {
    const known = await this.find(hash, signal)
    if (known === undefined || (await this.#canObtain(known, signal))) return known
    const newer = known.isOfSession
      ? await this.find(hash, signal)
      : await this.#loadAfterLoss(hash, known.place.entry, signal)
    return newer && (await this.#canObtain(newer, signal)) ? newer : undefined
  }

  async #canObtain(object: NixObject, signal: AbortSignal): Promise<boolean> {
    try {
      await this.obtain(object, signal)
      return true
    } catch (error) {
      if (hasCode(error, 'MESH0501')) return false
      throw error
    }
  }

  get isStrict(): boolean {
    return this.#deps.isStrict
  }

  /**
   * Locates each path, in the mesh or else in an upstream cache. Omits paths that are not found. Without `fallback`,
   * throws MESH0504.
   */
  locate(
    paths: readonly string[],
    signal: AbortSignal,
    options: LocateOptions = {},
  ): Promise<ReadonlyMap<string, NixObjectLocation>> {
    return this.#locate<NixObjectLocation>(paths, signal, options, async (object) => ({
      kind: 'mesh',
      path: object.path,
      ...(await this.#ownClosure(object)),
    }))
  }

  /** Like `locate`, without the cost of a closure for each path. */
  survey(
    paths: readonly string[],
    signal: AbortSignal,
    options: LocateOptions,
  ): Promise<ReadonlyMap<string, Pick<NixObjectLocation, 'kind' | 'path'>>> {
    return this.#locate(paths, signal, options, async ({ path }) => ({
      kind: 'mesh' as const,
      path,
    }))
  }

  async #locate<InMesh>(
    paths: readonly string[],
    signal: AbortSignal,
    { fallback = !this.isStrict, onFallback }: LocateOptions,
    inMesh: (object: LocatedNixObject) => Promise<InMesh>,
  ): Promise<ReadonlyMap<string, InMesh | NixObjectLocation>> {
    const found = new Map<string, InMesh | NixObjectLocation>()
    await mapLimited(paths, LOOKUPS_AT_ONCE, async (path) => {
      const base = parseNixPath(path)?.base
      if (base === undefined) return
      const object = await this.find(hashOf(base), signal)
      if (object?.path === path && !this.#node.lost.has(lostKeyOf(object))) {
        found.set(path, await inMesh(object))
        return
      }
      const info = await this.upstream(hashOf(base), {
        fallback,
        checksArchive: true,
        onFallback: (error) => onFallback?.(path, error),
      })
      if (info?.path !== path) return
      const location = await this.#locateUpstream(info, signal).catch((error: unknown) => {
        if (!fallback || !hasCode(error, 'MESH0504')) throw error
        onFallback?.(path, error)
        return undefined
      })
      if (location !== undefined) found.set(path, location)
    })
    return found
  }

  /** Others read the inputs and logs of jobs. So no job gets an upstream's login: this node downloads such objects itself. */
  async #locateUpstream(
    info: NarInfo,
    signal: AbortSignal,
  ): Promise<NixObjectLocation | undefined> {
    const { path, url, caches = [] } = info
    const kept = info.isKept === true ? this.#deps.kept.receivedOf(info) : undefined
    if (kept !== undefined) this.#deps.announce(kept)
    if (!(kept?.isPrivate ?? hasLogin(url)))
      return {
        kind: 'cache',
        path,
        info: { ...info, caches: caches.filter((one) => !hasLogin(one)) },
      }
    await this.bring(info)
    const object = await this.find(hashPartOfPath(path), signal)
    return object && { kind: 'mesh', path, ...(await this.#ownClosure(object)) }
  }

  /** Stores the object's minimal closure, so that equal builds have equal inputs wherever the object was found. */
  async #ownClosure({
    path,
    place,
  }: LocatedNixObject): Promise<{ closure: BlobRef; needs: string[] }> {
    const whole = reachableIn(place.objects, path)
    const dropped = await this.#droppedAmong([...whole.own.keys()].filter((one) => one !== path))
    const { own, needs } = dropped.size === 0 ? whole : reachableIn(place.objects, path, dropped)
    const { entry, blobs } =
      own.size === place.objects.size ? { ...place, blobs: [] } : encodeClosure(own)
    for (const [ref, bytes] of blobs) await this.#deps.store.put(bytes, ref)
    return { closure: { digest: entry.digest, size: entry.size }, needs: [...needs] }
  }

  async #droppedAmong(paths: readonly string[]): Promise<Set<string>> {
    const lookups = this.#node.lookups
    const dropped = new Set<string>()
    const unasked = paths.filter((path) => {
      const recent = lookups.recent(hashPartOfPath(path))
      return recent === undefined || recent.decided?.isDropped === true
    })
    await mapLimited(unasked, REFERENCES_AT_ONCE, async (path) => {
      const { decided } = await lookups.find(hashPartOfPath(path), { isKnown: true })
      if (decided?.isDropped) dropped.add(path)
    })
    return dropped
  }

  /** Loads a closure. Returns undefined if it is no longer available. */
  #load({ digest, size }: BlobRef, signal: AbortSignal): Promise<StoredClosure | undefined> {
    const loading = this.#node.loading.get(digest)
    if (loading !== undefined) return loading
    const loaded = this.#read({ digest, size }, signal).finally(() =>
      this.#node.loading.delete(digest),
    )
    this.#node.loading.set(digest, loaded)
    return loaded
  }

  /** Reads a closure's metadata, and nothing of its objects. Returns undefined if it is no longer available. */
  async read(ref: BlobRef, signal: AbortSignal): Promise<Closure | undefined> {
    return (await this.#read(ref, signal))?.objects
  }

  async #read(ref: BlobRef, signal: AbortSignal): Promise<StoredClosure | undefined> {
    const { store, obtainBlob } = this.#deps
    const parsed = this.#node.parsed.get(ref.digest)
    if (parsed?.entry.size === ref.size && (await store.missing(parsed.metadata)).length === 0)
      return parsed
    const metadata: BlobRef[] = []
    try {
      const objects = await readClosure(ref, async (blob, bytesMax) => {
        metadata.push(blob)
        // `read` verifies the blob. After a restart, `obtainBlob` would first have a thread do the same.
        const read = (): Promise<Uint8Array | undefined> => store.read(blob.digest, bytesMax)
        const bytes = (await read()) ?? (await obtainBlob(blob, signal, ref).then(read))
        if (bytes === undefined) throw new MeshError('MESH0501', `${blob.digest} is gone`)
        return bytes
      })
      const entry = { kind: 'dir', digest: ref.digest, size: ref.size } as const
      const place = { entry, objects, metadata }
      this.#node.parsed.set(ref.digest, place, objects.size + 1)
      return place
    } catch (error) {
      signal.throwIfAborted()
      // A closure that cannot be parsed must not keep its path from being uploaded or built.
      if (hasCode(error, 'MESH0501', 'MESH0210')) return undefined
      throw error
    }
  }

  /** Caches all objects of a closure, because clients usually request an object's references next. */
  #keep(place: StoredClosure): StoredClosure {
    for (const [path, object] of place.objects)
      this.#node.known.setNewest(hashPartOfPath(path), { ...object, place })
    return place
  }

  /**
   * Adds an object whose content a client has put into this node's store. As in a Nix store, a valid path never changes:
   * false if the mesh has other contents for it. Throws MESH0214 for a false claim, MESH0603 if the user may not supply
   * it, unless it `mayBePrivate`, and an error if the coordinator cannot be asked.
   */
  async upload(
    { upload, ...object }: UploadedObject,
    announce: UploadReporter,
    signal: AbortSignal,
    { mayBePrivate = false }: { readonly mayBePrivate?: boolean } = {},
  ): Promise<boolean> {
    const { path, nar, references } = object
    // The root does not hear of every `.drv` file.
    if (isDerivation(path) && upload === undefined && !isAddressed(object))
      throw new MeshError('MESH0214', `${path} is not the path of its content`)
    await this.unpackRivalsOf([object])
    const known = await this.findWhole(hashPartOfPath(path), signal)
    // A source may disprove the content that the mesh has.
    if (known !== undefined && !isAddressed(object) && upload?.contentAddress === undefined) {
      const isSame =
        known.path === path &&
        known.nar.sha256 === nar.sha256 &&
        sameLists(known.references, references)
      if (!isSame) {
        await announce({ objects: [], discarded: [path] })
        return false
      }
    }
    const place = await this.#store(object)
    if (!isDerivation(path) || upload !== undefined) {
      const { digest, size } = place.entry
      const objects = [{ path, closure: { digest, size }, ...(upload && { upload }) }]
      const answer = await announce(
        isDerivation(path) ? { objects: [], derivations: objects } : { objects, mayBePrivate },
      )
      const [refusal] = answer.refusals ?? []
      if (refusal !== undefined) throw new MeshError(refusal.code, refusal.message)
      if (answer.discarded.includes(path)) return false
      if (answer.privatePaths?.includes(path) === true) {
        this.#node.lost.delete(sessionKeyOf(object))
        this.#session?.addPrivate({ ...object, place })
        return true
      }
      // This node serves the archive by its own record while the root is offline.
      if (upload?.archive !== undefined && !this.#deps.isRoot)
        await this.#deps.index.add([
          toUploadRecord(hashOfArchive(upload.archive), place.entry, { signatures: [] }),
        ])
    }
    this.#add(place)
    return true
  }

  /** Downloads the object's files from any node, and returns a closure that has only it. Throws MESH0501 and MESH0503. */
  async storeAlone(object: NixObject, signal: AbortSignal): Promise<BlobRef> {
    await this.obtain(object, signal)
    const { digest, size } = (await this.#store(object)).entry
    return { digest, size }
  }

  /** Stores a closure that contains only this object, without its references. */
  async #store(object: NixObject): Promise<StoredClosure> {
    const objects = new Map([[object.path, object]])
    const { entry, blobs } = encodeClosure(objects)
    for (const [ref, bytes] of blobs) {
      await this.#deps.store.put(bytes, ref)
      this.#deps.announce(ref)
    }
    const content = blobOf(object.entry)
    if (content !== undefined) this.#deps.announce(content)
    return { entry, objects, metadata: blobs.map(([ref]) => ref) }
  }

  /** Caches the objects of a closure that has just been uploaded or downloaded. */
  #add(place: StoredClosure): void {
    this.#askAgain(this.#keep(place))
  }

  /** Forgets what is known about paths that may have a new content. */
  #askAgain(place: StoredClosure): void {
    for (const path of place.objects.keys()) {
      this.#node.lost.delete(hashPartOfPath(path))
      this.#node.lookups.forget(hashPartOfPath(path))
    }
  }

  sizeOf(digest: Digest): Promise<number | undefined> {
    return this.#deps.store.sizeOf(digest)
  }

  /** Looks up an object's narinfo among the kept archives, and in the upstream caches. Without `fallback`, throws MESH0504. */
  async upstream(hash: string, lookup?: UpstreamLookup): Promise<NarInfo | undefined> {
    const received = this.#deps.kept.received(hash)
    if (received !== undefined) {
      const { decided } = await this.#node.lookups.find(hash, { isKnown: true })
      if (decided === undefined) return received.info
      // The archive may have a content that was dropped or replaced. It counts only if the upstream still has that.
      this.#deps.upstreams.forget(hash)
    }
    return this.#deps.upstreams.find(hash, { fallback: !this.isStrict, ...lookup })
  }

  /** Asks the upstream caches for this very content. A failure is a miss. */
  async atUpstream({ path, nar }: Pick<NixObject, 'path' | 'nar'>): Promise<NarInfo | undefined> {
    const info = await this.#deps.upstreams.find(hashPartOfPath(path), { fallback: true })
    return info?.path === path && info.nar.sha256 === nar.sha256 ? info : undefined
  }

  /** Records that an upstream's archive is corrupt, so that clients build the object instead. */
  distrust(hash: string): void {
    this.#deps.upstreams.lacks(hash)
  }

  /** Fetches an object from its upstream cache, sharing concurrent fetches. Throws MESH0502 or MESH0504. */
  bring(info: NarInfo): Promise<NixObject> {
    const { path, nar, references } = info
    let bringing = this.#node.bringing.get(path)
    if (bringing === undefined) {
      bringing = this.#unpackOrFetch(info)
        .then(async (entry) => {
          const object = { path, entry, nar, references: references.toSorted() }
          const place = await this.#store(object)
          const { signers: keys } = info
          const origin = keys && {
            kind: 'signed' as const,
            keys,
            atWall: this.#deps.clock.wallMs(),
          }
          await this.#deps.index.add([
            toUploadRecord(hashPartOfPath(path), place.entry, uploadInfoOf(info), origin),
          ])
          this.#add(place)
          return object
        })
        .catch((error: unknown) => {
          if (hasCode(error, 'MESH0502')) this.distrust(hashPartOfPath(path))
          throw error
        })
        .finally(() => this.#node.bringing.delete(path))
      this.#node.bringing.set(path, bringing)
    }
    return bringing
  }

  async #unpackOrFetch(info: NarInfo): Promise<Entry> {
    const { kept, fetchNar } = this.#deps
    const entry = await this.#unpack(kept.receivedOf(info), info)
    if (entry !== undefined) return entry
    const live = info.isKept === true ? await this.atUpstream(info) : info
    if (live === undefined) throw new MeshError('MESH0504', `no upstream has ${info.path} any more`)
    return fetchNar(live)
  }

  /** Returns undefined if the archive is gone or damaged. */
  async #unpack(
    archive: KeptArchive | undefined,
    object: Pick<NixObject, 'path' | 'nar'>,
  ): Promise<Entry | undefined> {
    try {
      return archive && (await this.#deps.unpack(archive, object))
    } catch (error) {
      if (hasCode(error, 'MESH0501', 'MESH0502')) return undefined
      throw error
    }
  }

  /**
   * Unpacks the upstream's archives that this node has kept for these paths, unless the mesh has a content for them. They
   * then count as the first contents of their paths (ADR 20).
   */
  async unpackKept(paths: Iterable<string>): Promise<void> {
    for (const path of paths) {
      const hash = hashPartOfPath(path)
      const info = this.#deps.kept.received(hash)?.info
      if (info?.path !== path) continue
      const own = await this.#deps.index.find([hash, uploadRecordKeyOf(hash)])
      if (own.length > 0 || this.#node.lookups.recent(hash)?.decided !== undefined) continue
      await this.bring(info).catch((error: unknown) => {
        if (!hasCode(error, 'MESH0502', 'MESH0503', 'MESH0504')) throw error
      })
    }
  }

  /** Like `unpackKept`, for those archives whose content differs from that of the object. */
  unpackRivalsOf(objects: readonly NixObject[]): Promise<void> {
    const rivalled = objects.filter(({ path, nar }) => {
      const info = this.#deps.kept.received(hashPartOfPath(path))?.info
      return info !== undefined && info.nar.sha256 !== nar.sha256
    })
    return this.unpackKept(rivalled.map(({ path }) => path))
  }

  /** Lists an object's files, fetching only its directories. Throws MESH0501. */
  listing(object: MaybeLocated, signal: AbortSignal): Promise<NarListing> {
    return narListingOf(object.entry, this.#pourer(signal, treeAround(object)))
  }

  /** Downloads an object's content into the local store. Throws MESH0501. */
  async obtain(object: MaybeLocated, signal: AbortSignal): Promise<void> {
    const { path, entry } = object
    try {
      if (blobOf(entry) !== undefined) await this.#deps.obtain(entry, signal, treeAround(object))
      this.#node.lost.delete(lostKeyOf(object))
    } catch (error) {
      if (!hasCode(error, 'MESH0501')) throw error
      if (await this.#restore(object)) return
      this.#node.lost.setNewest(lostKeyOf(object), true)
      this.#session?.delete(hashPartOfPath(path))
      throw error
    }
  }

  /** Replaces lost files from a kept archive. */
  async #restore(object: MaybeLocated): Promise<boolean> {
    const entry = await this.#unpack(this.#deps.kept.of(object), object)
    if (entry === undefined || !sameEntry(entry, object.entry)) return false
    this.#node.lost.delete(lostKeyOf(object))
    await this.#store({ path: object.path, nar: object.nar, references: object.references, entry })
    return true
  }

  /** Makes the outputs of its build valid for this client, and returns the paths of the closure. */
  async built(closure: BlobRef, signal: AbortSignal): Promise<string[]> {
    const place = await this.#load(closure, signal)
    if (place === undefined) return []
    for (const object of place.objects.values()) {
      this.#node.lost.delete(sessionKeyOf(object))
      this.#session?.add({ ...object, place })
    }
    this.#askAgain(place)
    return [...place.objects.keys()]
  }
}

type MaybeLocated = NixObject & Partial<Pick<LocatedNixObject, 'place' | 'isOfSession'>>

/** The loss of one user's content says nothing about the content that others have at its path. */
const sessionKeyOf = ({ path, nar }: NixObject): string => `${path} ${nar.sha256}`
const lostKeyOf = (object: MaybeLocated): string =>
  object.isOfSession ? sessionKeyOf(object) : hashPartOfPath(object.path)

function objectIn(place: StoredClosure | undefined, hash: string): LocatedNixObject | undefined {
  const object = place?.objects.values().find(({ path }) => hashPartOfPath(path) === hash)
  return place && object && { ...object, place }
}

/** Nodes announce a closure, but not the objects inside it. */
const treeAround = ({ place }: MaybeLocated): BlobRef | undefined =>
  place && { digest: place.entry.digest, size: place.entry.size }

/** Returns the objects that `root` leads to, and the references that are not among `objects`, or are in `without`. */
function reachableIn(
  objects: Closure,
  root: string,
  without?: ReadonlySet<string>,
): { readonly own: Closure; readonly needs: ReadonlySet<string> } {
  const own = new Map<string, NixObject>()
  const needs = new Set<string>()
  const pending = [root]
  for (let next = pending.pop(); next !== undefined; next = pending.pop()) {
    if (own.has(next)) continue
    const object = without?.has(next) ? undefined : objects.get(next)
    if (object === undefined) needs.add(next)
    else {
      own.set(next, object)
      pending.push(...object.references)
    }
  }
  return { own, needs }
}
