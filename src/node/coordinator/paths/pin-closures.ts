/** Makes the closure of a pin from the mesh's contents of its paths, and brings it to a first store node. */
import { hasCode, MeshError } from '../../../base/errors.ts'
import type {
  LocatedNixObject,
  NixObjects,
  StoredClosure,
} from '../../../gateway/nix/nix-objects.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { encodeClosure, type Closure } from '../../../nix/archives/closure.ts'
import { hashPartOfPath } from '../../../nix/encoding/store-path.ts'
import type { FsBlobStore } from '../../../store/fs-blob-store.ts'
import { isBlobEntry } from '../../../store/incomplete-entries.ts'
import type { BlobRef, Digest } from '../../../wire/core/digest.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type { FailedCopy } from '../../blobs/copy-routes.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { RemoteBlobCopier } from '../blobs/blob-copier.ts'
import type { PathDecisionTable } from './decision-table.ts'

const PATHS_AT_ONCE = 16
const REASONS_MAX = 4
const CLOSURE_PATHS_MAX = 25_000

export interface PinClosureDeps {
  readonly table: PathDecisionTable
  readonly nixObjects: NixObjects
  readonly store: FsBlobStore
  readonly replicator: Replicator
  readonly copier: RemoteBlobCopier
  readonly self: () => PeerRecord
  readonly candidatesFor: (digest: Digest) => readonly PeerRecord[]
  readonly signal: AbortSignal
}

export type LocatedClosure = ReadonlyMap<string, LocatedNixObject>

/**
 * Returns the paths with all that they refer to. A dropped path is taken from `pinned`, if that has it. Throws MESH0211,
 * MESH0601, and like `NixObjects.bring`.
 */
export async function locateClosure(
  deps: PinClosureDeps,
  roots: readonly string[],
  {
    onFound,
    pinned,
  }: { readonly onFound?: (object: LocatedNixObject) => void; readonly pinned?: StoredClosure },
): Promise<LocatedClosure> {
  const closure = new Map<string, LocatedNixObject>()
  const referrers = new Map<string, string | undefined>(roots.map((path) => [path, undefined]))
  for (let level = [...referrers.keys()]; level.length > 0;) {
    const objects = await mapLimited(level, PATHS_AT_ONCE, async (path) => {
      const object = await locate(deps, path, { referrer: referrers.get(path), pinned })
      onFound?.(object)
      return object
    })
    level = []
    for (const object of objects) {
      closure.set(object.path, object)
      for (const path of object.references.filter((one) => !referrers.has(one))) {
        referrers.set(path, object.path)
        level.push(path)
      }
    }
    if (referrers.size > CLOSURE_PATHS_MAX)
      throw new MeshError('MESH0211', `the closure has over ${CLOSURE_PATHS_MAX} paths`, {
        hints: ['pin its parts under labels of their own'],
      })
  }
  return closure
}

/** A path that only an upstream cache has is downloaded, since that cache may delete it. */
async function locate(
  { table, nixObjects, signal }: PinClosureDeps,
  path: string,
  {
    referrer,
    pinned,
  }: { readonly referrer: string | undefined; readonly pinned: StoredClosure | undefined },
): Promise<LocatedNixObject> {
  const hash = hashPartOfPath(path)
  const named = referrer === undefined ? path : `${path}, to which ${referrer} refers`
  const hints = ['build it on the mesh, or upload it: nix copy --to URL PATH']
  if ((await table.load([hash]))(hash)?.isDropped === true) {
    const old = pinned?.objects.get(path)
    if (pinned !== undefined && old !== undefined) return { ...old, place: pinned }
    throw new MeshError('MESH0601', `the mesh has dropped ${named}`, { hints })
  }
  let object = await nixObjects.find(hash, signal)
  const info = object ? undefined : await nixObjects.upstream(hash, { fallback: false })
  if (info?.path === path) {
    await nixObjects.bring(info)
    object = await nixObjects.find(hash, signal)
  }
  if (object?.path === path) return object
  throw new MeshError('MESH0601', `no connected node has ${named}`, { hints })
}

export interface PlacedClosure extends Disposable {
  readonly ref: BlobRef
  readonly store: PeerRecord
}

/** The root keeps what it has of the closure until the result is disposed. Throws MESH0501, MESH0503 and MESH0505. */
export async function placeClosure(
  deps: PinClosureDeps,
  closure: LocatedClosure,
): Promise<PlacedClosure> {
  const { store, nixObjects, copier, signal } = deps
  const { entry, blobs } = encodeClosure(closure)
  using stack = new DisposableStack()
  stack.use(store.retainers.use([entry]))
  for (const [ref, bytes] of blobs) await store.put(bytes, ref)
  const places = new Set(closure.values().map(({ place }) => place))
  const holders = copier.holdersOf([...places].map((place) => place.entry))
  const from = [deps.self(), ...holders].map(({ peerId }) => peerId)
  let copied = await copyToFirst(deps, closure, from)
  if ('failures' in copied && !lackSpace(copied.failures)) {
    // A store node asks only a few holders, and the root can reach all of them.
    const objects = [...closure.values()].filter((object) => isBlobEntry(object.entry))
    await mapLimited(objects, PATHS_AT_ONCE, (object) =>
      nixObjects.obtain(object, signal).catch((error: unknown) => {
        // If the root has no room either, the reasons of the store nodes matter more.
        if (hasCode(error, 'MESH0503')) return
        if (!hasCode(error, 'MESH0501')) throw error
        throw new MeshError('MESH0501', `no connected node has all files of ${object.path}`, {
          hints: ['build it on the mesh again, or upload it: nix copy --to URL PATH'],
          cause: error,
        })
      }),
    )
    copied = await copyToFirst(deps, closure, from.slice(0, 1))
  }
  if ('failures' in copied) throw refusalOf(copied.failures)
  const held = stack.move()
  return {
    ref: { digest: entry.digest, size: entry.size },
    store: copied,
    [Symbol.dispose]: () => held.dispose(),
  }
}

async function copyToFirst(
  { replicator, copier, candidatesFor, signal }: PinClosureDeps,
  closure: Closure,
  from: readonly string[],
): Promise<PeerRecord | { readonly failures: readonly FailedCopy[] }> {
  const { entry } = encodeClosure(closure)
  const failures: FailedCopy[] = []
  for (const store of candidatesFor(entry.digest)) {
    const route = copier.routeTo(() => [store], from)
    const [failed] = await replicator.copy({ reason: 'pin', entries: [entry], route }, signal)
    signal.throwIfAborted()
    if (failed === undefined) return store
    failures.push(failed)
  }
  return { failures }
}

const lackSpace = (failures: readonly FailedCopy[]): boolean =>
  failures.length > 0 && failures.every(({ cause }) => cause === 'no space')

function refusalOf(failures: readonly FailedCopy[]): MeshError {
  const reasons = failures.slice(0, REASONS_MAX).map(({ problem }) => `\n${problem}`)
  return lackSpace(failures)
    ? new MeshError('MESH0503', `no store node has room for the closure:${reasons.join('')}`, {
        hints: [
          'raise a quota, or remove a pin that is not needed',
          'a label moves only if both closures fit; else first run: mesh unpin --label LABEL',
        ],
      })
    : new MeshError(
        'MESH0505',
        `no store node took the closure:${reasons.join('') || ' none is connected'}`,
        { hints: ['see them: mesh nodes'] },
      )
}
