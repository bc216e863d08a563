/**
 * Exports a directory that any web server can serve as a mirror: `cas/sha256/ab/<hex>` for blobs, including the
 * contents of trees, `<hex>.chunks` next to large blobs, and `ac/<hex>` for signed results.
 *
 * Files are verified and written atomically, so the directory can be served during an export. Existing files are
 * verified and kept, so repeating an export resumes it and repairs corrupt files.
 */
import { createReadStream, existsSync } from 'node:fs'
import { chmod, lstat, open, readdir, readFile, rename, rm } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { formatSize, plural } from '../../base/units.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { verifyBlobStream } from '../../files/verify-blob-stream.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { PIECE_BYTES } from '../../io/fs/file-io.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { JobView } from '../../wire/api/api.ts'
import { OBJECT_BYTES_MAX } from '../../wire/codec/cbor.ts'
import { decodeChunkList, isChunked } from '../../wire/blobs/chunk-list.ts'
import {
  cidOf,
  Hasher,
  parseCid,
  refOfBytes,
  sha256,
  type BlobRef,
  type Digest,
} from '../../wire/core/digest.ts'
import { decodeSignedResult, verifySignedResult } from '../../wire/jobs/result.ts'
import { Pin } from '../../wire/blobs/storage.ts'
import { blobOf, decodeTree, TREE_DEPTH_MAX, type Entry } from '../../wire/core/tree.ts'
import type { Client } from '../api/client.ts'
import { entryOfCid } from '../api/entry-cid.ts'
import { printLines, type Context } from '../invocation/context.ts'
import { fetchRequestWithOutputs, partialResultNotes } from '../api/request-outputs.ts'
import { fetchJobs } from '../api/resolve-job.ts'
import { digestMismatchError } from '../api/digest-mismatch.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const BLOBS_AT_ONCE = 8
/** Maximum number of distinct blobs per export, to bound memory use. */
const BLOBS_MAX = 2_000_000
const RESULT_BYTES_MAX = 1024 * 1024
/** World-readable, because web servers run as another user. */
const FILE_MODE = 0o644
/** Name prefix of temporary directories. They count as abandoned after a day. */
const TEMPORARY = '.mesh-export-'
const LEFT_BEHIND_MS = 24 * 3600_000
/** Interval between progress updates, with and without a terminal. */
const PROGRESS_MS = { tty: 200, plain: 10_000 } as const

export interface MirrorExportStats {
  readonly blobs: { readonly written: number; readonly present: number; readonly bytes: number }
  readonly chunkLists: number
  /** Counts of signed job results. `absent` counts results that the daemon does not have. */
  readonly results: { readonly written: number; readonly absent: number }
  /** The requests whose outputs are not their whole result, if there are any. */
  readonly partial?: readonly string[]
}

interface Deps {
  readonly context: Pick<Context, 'clock' | 'random' | 'stderr'>
  readonly client: Client
}

/** Exports CIDs and requests as a static mirror. Throws MESH0502 (digest), MESH0503 (disk full) or MESH0601 (name). */
export async function exportMirror(
  deps: Deps,
  directory: string,
  options: { readonly names: readonly string[]; readonly isPinned: boolean },
): Promise<MirrorExportStats> {
  const temporary = join(directory, `${TEMPORARY}${randomId(deps.context.random, 'x')}`)
  try {
    await makeReadable(temporary)
  } catch (error) {
    throw explained(error, directory)
  }
  try {
    await removeLeftBehind(directory, deps.context.clock)
    const work = new Export(deps, directory, temporary)
    const roots = options.isPinned ? await pinned(deps.client) : []
    for (const name of options.names) roots.push(...(await work.rootsOf(name)))
    await work.write(roots)
    return work.exported
  } catch (error) {
    throw explained(error, directory)
  } finally {
    await rm(temporary, { recursive: true, force: true })
  }
}

function explained(error: unknown, directory: string): unknown {
  if (isDiskFull(error))
    return new MeshError('MESH0503', `writing below ${directory}: ${messageOf(error)}`, {
      where: directory,
      cause: error,
      hints: ['what was written stays: the same command goes on from there'],
    })
  if (hasCode(error, 'EACCES', 'EROFS', 'EPERM', 'ENOTDIR', 'EISDIR', 'EEXIST'))
    return new MeshError('MESH0209', `cannot write below ${directory}: ${messageOf(error)}`, {
      where: directory,
      cause: error,
    })
  return error
}

async function pinned(client: Client): Promise<Entry[]> {
  const pins = await client.call('GET /api/pins', z.array(Pin))
  return pins.map(({ kind, digest, size }): Entry =>
    kind === 'dir' ? { kind, digest, size } : { kind, digest, size, executable: false },
  )
}

/** Removes the temporary directories of killed exports. */
async function removeLeftBehind(directory: string, clock: Clock): Promise<void> {
  for (const name of await readdir(directory)) {
    if (!name.startsWith(TEMPORARY)) continue
    const path = join(directory, name)
    const stat = await lstat(path).catch(() => undefined) // a concurrent export may have removed it
    if (stat !== undefined && stat.mtimeMs < clock.wallMs() - LEFT_BEHIND_MS)
      await rm(path, { recursive: true, force: true })
  }
}

class Export {
  readonly #deps: Deps
  readonly #directory: string
  readonly #temporary: string
  /** Visited entries, keyed by kind and digest because a file may have the same bytes as a tree. */
  readonly #seen = new Set<string>()
  readonly #blobs = { written: 0, present: 0, bytes: 0 }
  readonly #results = { written: 0, absent: 0 }
  readonly #partial: string[] = []
  #chunkLists = 0
  #files = 0
  #toldAtMs: number

  constructor(deps: Deps, directory: string, temporary: string) {
    this.#deps = deps
    this.#directory = directory
    this.#temporary = temporary
    this.#toldAtMs = deps.context.clock.nowMs()
  }

  get exported(): MirrorExportStats {
    return {
      blobs: this.#blobs,
      chunkLists: this.#chunkLists,
      results: this.#results,
      ...(this.#partial.length > 0 && { partial: this.#partial }),
    }
  }

  /** Resolves a CID or a request to the entries to export. Also writes a request's signed results. */
  async rootsOf(name: string): Promise<Entry[]> {
    const { client } = this.#deps
    if (parseCid(name) !== undefined) return [await entryOfCid(client, name)]
    const request = await fetchRequestWithOutputs(client, name)
    const notes = partialResultNotes(request)
    if (notes.length > 0) this.#partial.push(request.id)
    await printLines(this.#deps.context.stderr, notes)
    const entries = Object.values(request.outputs).flatMap((outputs) => Object.values(outputs))
    for (const job of await fetchJobs(client, { request: request.id }))
      await this.#writeResults(job)
    return entries
  }

  /** Exports the entries breadth-first, writing each blob once. */
  async write(roots: readonly Entry[]): Promise<void> {
    let level = this.#unseen(roots)
    for (let depth = 0; level.length > 0; depth++) {
      if (depth > TREE_DEPTH_MAX)
        throw new MeshError('MESH0210', `a tree is deeper than ${TREE_DEPTH_MAX} directories`)
      const below = await mapLimited(level, BLOBS_AT_ONCE, async (entry) => {
        const children = await this.#writeEntry(entry, depth === 0)
        await this.#tell()
        return this.#unseen(children)
      })
      level = below.flat()
    }
    if (this.#deps.context.stderr.isTty) await this.#deps.context.stderr.write('\r\u001b[K')
  }

  #unseen(entries: readonly Entry[]): Entry[] {
    return entries.filter((entry) => {
      if (entry.kind === 'symlink') return false
      const key = `${entry.kind} ${entry.digest}`
      if (this.#seen.has(key)) return false
      if (this.#seen.size >= BLOBS_MAX)
        throw new MeshError('MESH0211', `an export has at most ${BLOBS_MAX} different blobs`)
      this.#seen.add(key)
      return true
    })
  }

  /** Writes one entry and returns its children. */
  async #writeEntry(entry: Entry, isRoot: boolean): Promise<readonly Entry[]> {
    const blob = blobOf(entry)
    if (blob === undefined) return []
    const path = this.#pathOf(blob.digest)
    if (entry.kind === 'dir') {
      const bytes = await this.#writeTree(blob, path, isRoot)
      return decodeTree(bytes).map(({ entry: child }) => child)
    }
    if (await holds(path, blob)) this.#blobs.present++
    else await this.#writeBlob(blob, path)
    if (isChunked(blob.size)) await this.#writeChunkList(blob, `${path}.chunks`)
    return []
  }

  #pathOf(digest: Digest): string {
    return join(this.#directory, 'cas', 'sha256', digest.slice(0, 2), digest)
  }

  async #writeTree(ref: BlobRef, path: string, isRoot: boolean): Promise<Uint8Array> {
    if (ref.size > OBJECT_BYTES_MAX)
      throw new MeshError(
        'MESH0210',
        `a tree claims ${ref.size} bytes, the limit is ${OBJECT_BYTES_MAX}`,
      )
    if (await isThere(path, ref.size)) {
      const bytes = await readFile(path)
      if (sha256(bytes) === ref.digest) {
        this.#blobs.present++
        return bytes
      }
    }
    // For a root tree, the daemon prefetches all contents.
    const source = this.#deps.client.blob({ ...ref, isTree: isRoot })
    const bytes = await collectBytes(source, ref.size)
    if (sha256(bytes) !== ref.digest) throw digestMismatchError(ref.digest)
    await this.#publish(path, [bytes])
    this.#count(ref.size)
    return bytes
  }

  async #writeBlob(ref: BlobRef, path: string): Promise<void> {
    await this.#publish(path, verifyBlobStream(this.#deps.client.blob(ref), ref))
    this.#count(ref.size)
  }

  #count(bytes: number): void {
    this.#blobs.written++
    this.#blobs.bytes += bytes
  }

  /** Writes the blob's chunk list, if the daemon provides one, for clients that have another version of the blob. */
  async #writeChunkList(ref: BlobRef, path: string): Promise<void> {
    const bytes = await this.#find(`/cas/${ref.digest}.chunks`, OBJECT_BYTES_MAX)
    if (bytes === undefined || (await holds(path, refOfBytes(bytes)))) return
    const list = decodeChunkList(bytes)
    if (list.digest !== ref.digest || list.size !== ref.size)
      throw new MeshError(
        'MESH0502',
        `the daemon sent the chunk list of another blob than ${cidOf(ref.digest)}`,
      )
    await this.#publish(path, [bytes])
    this.#chunkLists++
  }

  /** Writes the results of a job's successful attempts or cache hit, after verifying both signatures. */
  async #writeResults(job: JobView): Promise<void> {
    const built = job.attempts.flatMap(({ action, state }) => (state === 'done' ? [action] : []))
    for (const action of new Set(built.concat(job.action ?? []))) {
      const bytes = await this.#find(pathOf('GET /ac/{hex}', { id: action }), RESULT_BYTES_MAX)
      if (bytes === undefined) {
        this.#results.absent++
        continue
      }
      const result = verifySignedResult(decodeSignedResult(bytes), { countersigned: true })
      if (result.action !== action)
        throw new MeshError(
          'MESH0210',
          `the daemon sent the result of another action than ${action}`,
        )
      await this.#publish(join(this.#directory, 'ac', action), [bytes])
      this.#results.written++
    }
  }

  async #find(path: string, bytesMax: number): Promise<Uint8Array | undefined> {
    try {
      return await collectBytes(this.#deps.client.stream(path), bytesMax)
    } catch (error) {
      if (error instanceof MeshError && error.code === 'MESH0601') return undefined
      throw error
    }
  }

  /** Writes a file atomically through a temporary file. */
  async #publish(
    path: string,
    pieces: Iterable<Uint8Array> | AsyncIterable<Uint8Array>,
  ): Promise<void> {
    const beside = join(this.#temporary, String(++this.#files))
    const file = await open(beside, 'wx', FILE_MODE)
    try {
      for await (const bytes of pieces) await file.writeFile(bytes)
    } finally {
      await file.close()
    }
    await chmod(beside, FILE_MODE) // override the umask
    await makeReadable(dirname(path))
    await rename(beside, path)
  }

  async #tell(): Promise<void> {
    const { clock, stderr } = this.#deps.context
    const nowMs = clock.nowMs()
    if (nowMs - this.#toldAtMs < (stderr.isTty ? PROGRESS_MS.tty : PROGRESS_MS.plain)) return
    this.#toldAtMs = nowMs
    const { written, present, bytes } = this.#blobs
    const text = `${plural(written, 'blob')} written (${formatSize(bytes)}), ${present} were there, ${this.#seen.size - written - present} to come`
    await stderr.write(stderr.isTty ? `\r\u001b[K${text}` : `${text}\n`)
  }
}

/** Returns whether the file's contents match the blob. */
async function holds(path: string, { digest, size }: BlobRef): Promise<boolean> {
  if (!(await isThere(path, size))) return false
  const hasher = new Hasher()
  for await (const bytes of createReadStream(path, { highWaterMark: PIECE_BYTES }))
    hasher.update(bytes)
  return hasher.digest() === digest
}

/** Returns whether `path` is a regular file of the given size. */
async function isThere(path: string, sizeBytes: number): Promise<boolean> {
  try {
    const stat = await lstat(path)
    return stat.isFile() && stat.size === sizeBytes
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return false
    throw error
  }
}

/** Creates a directory and its parents, world-readable regardless of the umask. */
async function makeReadable(path: string): Promise<void> {
  if (existsSync(path)) return
  await makeReadable(dirname(path))
  await makeDirectories(path)
  await chmod(path, 0o755)
}
