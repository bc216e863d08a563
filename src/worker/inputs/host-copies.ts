/**
 * Copies missing inputs from this machine's /usr. Images and the layers of `mesh cc` have their files at their usual paths,
 * and a worker often has the same packages installed.
 *
 * The submitter chooses the path and the digest, and the daemon may be root. So a file counts only if every user may read
 * it: otherwise a job could confirm a guess of a private file's contents.
 */
import {
  closeSync,
  constants,
  fstatSync,
  lstatSync,
  openSync,
  readlinkSync,
  type Stats,
} from 'node:fs'
import { lstat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Logger } from 'pino'
import { readSmallFileSync, SMALL_FILE_BYTES } from '../../files/ingest.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import { readAt } from '../../io/fs/file-io.ts'
import { SMALL_BLOB_BYTES_MAX } from '../../store/blob-source.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { LocalFileCopier } from '../../store/fetcher.ts'
import type { FileWithPath } from '../../store/trees/tree-walk.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { hostMounts } from '../sandbox/sandbox-layout.ts'
import { pathBelowUsr } from '../../wire/jobs/usr-path.ts'
import type { ChunkIndex } from '../../store/chunks/chunk-index.ts'

/** Concurrent copies share one write of the store's index. */
const COPIES_AT_ONCE = 64
/** After this many files, one of the concurrent copiers yields to the event loop. */
const FILES_PER_TURN = 32

interface Deps {
  readonly store: Pick<BlobStore, 'has' | 'put'>
  readonly log: Logger
  readonly chunks?: Pick<ChunkIndex, 'skip'>
}

const isPublicFile = (stat: Stats, { size }: BlobRef): boolean =>
  stat.isFile() && stat.size === size && (stat.mode & 0o444) === 0o444

/** Returns the function that copies inputs from /usr, or undefined if builds do not see it, as on NixOS. */
export function createHostInputCopier(deps: Deps): LocalFileCopier | undefined {
  if (!hostMounts().some(({ kind, from }) => kind === 'dir' && from === '/usr')) return undefined
  const copies = new HostInputCopier(deps, '/usr')
  return (files, signal) => copies.copy(files, signal)
}

export class HostInputCopier {
  readonly #deps: Deps
  readonly #usr: string
  /** Copies in progress, shared because jobs that start together often need the same compiler. */
  readonly #running = new Map<Digest, Promise<void>>()

  /** `usr` is the real path of the directory that builds see as /usr. */
  constructor(deps: Deps, usr: string) {
    this.#deps = deps
    this.#usr = usr
  }

  /** Stores those of the files that this machine has at the same path. Throws only the reason of `signal`. */
  async copy(files: readonly FileWithPath[], signal: AbortSignal): Promise<void> {
    const devices = new Map<string, Promise<number | undefined>>()
    let count = 0
    await mapLimited(files, COPIES_AT_ONCE, async ({ ref, path: inTree }) => {
      signal.throwIfAborted()
      const below = pathBelowUsr(inTree)
      if (below === undefined) return
      const path = `${this.#usr}${below}`
      if ((await this.#publicDevice(dirname(path), devices)) === undefined) return
      if (++count % FILES_PER_TURN === 0) await nextTurn()
      const running =
        this.#running.get(ref.digest) ??
        this.#copyOne(path, ref)
          .catch((error: unknown) =>
            this.#deps.log.debug({ err: error, path }, 'input was not copied from the host'),
          )
          .finally(() => this.#running.delete(ref.digest))
      this.#running.set(ref.digest, running)
      await running
    })
  }

  /** Returns the directory's device if all users can reach it from /usr without crossing a symlink or a mount. */
  #publicDevice(
    path: string,
    known: Map<string, Promise<number | undefined>>,
  ): Promise<number | undefined> {
    const check = async (): Promise<number | undefined> => {
      const isTop = path === this.#usr
      const above = isTop ? undefined : await this.#publicDevice(dirname(path), known)
      if (!isTop && above === undefined) return undefined
      const stat = await lstat(path).catch(() => undefined)
      const isPublic = stat?.isDirectory() === true && (stat.mode & 0o555) === 0o555
      return isPublic && (isTop || stat.dev === above) ? stat.dev : undefined
    }
    const device = known.getOrInsertComputed(path, () => check())
    return device
  }

  /** Uses blocking calls, since an image has thousands of small files and an awaited call costs several times as much. */
  async #copyOne(path: string, ref: BlobRef): Promise<void> {
    const { store } = this.#deps
    const stat = lstatSync(path, { throwIfNoEntry: false })
    if (stat === undefined || !isPublicFile(stat, ref) || (await store.has(ref.digest))) return
    using stack = new DisposableStack()
    const file = stack.adopt(openSync(path, constants.O_NOFOLLOW | constants.O_NONBLOCK), closeSync)
    // The file or a directory above it may have been replaced since the checks.
    if (readlinkSync(`/proc/self/fd/${file}`) !== path || !isPublicFile(fstatSync(file), ref))
      return
    // Indexing costs twice as much as copying, and the file's next version will also come from this machine.
    using _ = this.#deps.chunks?.skip(ref.digest)
    // The store verifies the digest, as it does for a download.
    await store.put(
      ref.size <= SMALL_FILE_BYTES ? readSmallFileSync(file, ref.size) : piecesOf(file, ref.size),
      ref,
    )
  }
}

/** Reads through one buffer. New buffers for the 30 MB of a compiler would cause several full garbage collections. */
async function* piecesOf(file: number, sizeBytes: number): AsyncGenerator<Uint8Array> {
  const buffer = Buffer.allocUnsafeSlow(Math.min(sizeBytes, SMALL_BLOB_BYTES_MAX))
  for (let at = 0; at < sizeBytes;) {
    const bytesRead = await readAt(file, buffer.subarray(0, sizeBytes - at), at)
    if (bytesRead === 0) return
    at += bytesRead
    yield buffer.subarray(0, bytesRead)
  }
}
