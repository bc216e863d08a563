/** Converts Remote Execution API directories to mesh trees. File blobs need no conversion. */
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { plural } from '../../base/units.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { EMPTY_DIGEST, refOfBytes, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import {
  blobOf,
  decodeTree,
  encodeTree,
  type Entry,
  type Tree,
  type TreeEntry,
} from '../../wire/core/tree.ts'
import { Message } from '../grpc/protobuf.ts'
import { checkAscii, isNotAscii, textsOf } from './ascii-only.ts'
import { blobRefOfDigest } from './messages.ts'
import { DIRECTORY_BYTES_MAX, findMissingBlobs, readStoredMessage } from './stored-blobs.ts'
import { checkNodeProperties } from './node-properties.ts'
import * as proto from './fields.ts'

/** Maximum number of cached conversions. Most directories are unchanged between the actions of a build. */
const KNOWN_MAX = 50_000
const AT_ONCE = 16

export type DirEntry = Extract<Entry, { kind: 'dir' }>

/** Thrown if the store lacks blobs that an action needs. The client then uploads them again. */
export class MissingBlobsError extends Error {
  readonly refs: readonly BlobRef[]
  constructor(refs: readonly BlobRef[]) {
    super(
      `${plural(refs.length, 'blob')} missing, the first is ${refs[0]?.digest}/${refs[0]?.size}`,
    )
    this.refs = refs
  }
}

/** Encodes a tree. Throws MESH0210 for duplicate or invalid names. */
function encoded(tree: Tree): Uint8Array<ArrayBuffer> {
  try {
    return encodeTree(tree)
  } catch (error) {
    if (error instanceof MeshError) throw error
    throw new MeshError(
      'MESH0210',
      'a directory has two equal names, or one that no file may have',
      {
        cause: error,
      },
    )
  }
}

interface Made {
  readonly entry: DirEntry
  readonly missing: readonly BlobRef[]
  /** The files that only other nodes had during the conversion. */
  readonly deferred: readonly BlobRef[]
  /** A name or link target below the directory that is not ASCII, if there is any. */
  readonly notAscii?: string | undefined
}

/** Selects the absent files that clients need not upload. */
type FindDeferred = (absent: readonly BlobRef[]) => Promise<ReadonlySet<BlobRef>>

export class InputRootConverter {
  readonly #store: BlobStore
  readonly #known = new BoundedMap<Digest, Promise<Made>>(KNOWN_MAX)
  readonly #findDeferred: FindDeferred | undefined

  constructor(store: BlobStore, findDeferred?: FindDeferred) {
    this.#findDeferred = findDeferred
    this.#store = store
  }

  /** Converts a directory recursively. Throws MissingBlobsError with all missing blobs, or MESH0210. */
  async entryOf(root: BlobRef, { isAsciiOnly = false } = {}): Promise<DirEntry> {
    const { entry, missing, notAscii = '' } = await this.#make(root)
    if (missing.length > 0) throw new MissingBlobsError(missing)
    if (isAsciiOnly) checkAscii([notAscii])
    return entry
  }

  /** Returns the files below a converted directory that this node may lack. */
  async deferredIn(root: BlobRef): Promise<readonly BlobRef[]> {
    return (await this.#make(root)).deferred
  }

  /** Clears the conversion cache, whose blobs may have been evicted. */
  forget(): void {
    this.#known.clear()
  }

  async put(tree: Tree): Promise<DirEntry> {
    const bytes = encoded(tree)
    const ref = refOfBytes(bytes)
    // The tree is usually stored already, since the actions of a package share their directories.
    if ((await this.#store.sizeOf(ref.digest)) === undefined) await this.#store.put(bytes, ref)
    return { kind: 'dir', ...ref }
  }

  async listing({ digest }: DirEntry): Promise<Tree> {
    const bytes = await this.#store.read(digest, DIRECTORY_BYTES_MAX)
    if (bytes === undefined) throw new MissingBlobsError([{ digest, size: 0 }])
    return decodeTree(bytes)
  }

  /** Stores the empty blob. Clients never upload it, but workers fetch it like any other. */
  async #putEmpty(): Promise<void> {
    if ((await this.#store.sizeOf(EMPTY_DIGEST)) === undefined)
      await this.#store.put(new Uint8Array())
  }

  #make(ref: BlobRef): Promise<Made> {
    const known = this.#known.get(ref.digest)
    if (known !== undefined) return known
    const making = this.#convert(ref)
    this.#known.setNewest(ref.digest, making)
    const forget = (): void => void this.#known.delete(ref.digest)
    making.then(({ missing }) => missing.length > 0 && forget(), forget)
    return making
  }

  async #convert(ref: BlobRef): Promise<Made> {
    const bytes = await readStoredMessage(this.#store, ref)
    if (bytes === undefined) return { entry: { kind: 'dir', ...ref }, missing: [ref], deferred: [] }
    const directory = new Message(bytes)
    checkNodeProperties(directory.get(proto.DIRECTORY.nodeProperties), {
      name: 'a directory',
      mode: 0o755,
    })
    const missing: BlobRef[] = []
    const files = directory.get(proto.DIRECTORY.files).map((node): TreeEntry => {
      const executable = node.get(proto.FILE_NODE.isExecutable)
      const file = blobRefOfDigest(node.get(proto.FILE_NODE.digest))
      const name = node.get(proto.FILE_NODE.name)
      checkNodeProperties(node.get(proto.FILE_NODE.nodeProperties), {
        name,
        mode: executable ? 0o755 : 0o644,
      })
      return { name, entry: { kind: 'file', ...file, executable } }
    })
    const symlinks = directory.get(proto.DIRECTORY.symlinks).map((node): TreeEntry => {
      const target = node.get(proto.SYMLINK_NODE.target)
      const name = node.get(proto.SYMLINK_NODE.name)
      checkNodeProperties(node.get(proto.SYMLINK_NODE.nodeProperties), { name, mode: 0o777 })
      return { name, entry: { kind: 'symlink', target } }
    })
    const blobs = files.flatMap(({ entry }) => blobOf(entry) ?? [])
    const absent = await findMissingBlobs(this.#store, blobs)
    const deferred = new Set(absent.length > 0 ? await this.#findDeferred?.(absent) : [])
    for (const { digest, size } of absent.filter((one) => !deferred.has(one)))
      missing.push({ digest, size })
    if (files.some(({ entry }) => entry.kind === 'file' && entry.digest === EMPTY_DIGEST))
      await this.#putEmpty()
    let notAscii: string | undefined
    const directories = await mapLimited(
      directory.get(proto.DIRECTORY.directories),
      AT_ONCE,
      async (node): Promise<TreeEntry> => {
        const made = await this.#make(blobRefOfDigest(node.get(proto.DIRECTORY_NODE.digest)))
        for (const one of made.missing) missing.push(one)
        for (const one of made.deferred) deferred.add(one)
        notAscii ??= made.notAscii
        return { name: node.get(proto.DIRECTORY_NODE.name), entry: made.entry }
      },
    )
    if (missing.length > 0) return { entry: { kind: 'dir', ...ref }, missing, deferred: [] }
    const tree = [...files, ...symlinks, ...directories]
    notAscii ??= tree.flatMap(textsOf).find(isNotAscii)
    return { entry: await this.put(tree), missing, deferred: [...deferred], notAscii }
  }
}
