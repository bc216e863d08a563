/** Runs sandbox/file-watcher.c over the files of the host that a build without an image can read. */
import { realpathSync, statSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { NIX_STORE_DIRECTORIES } from '../../nix/encoding/store-path.ts'
import { HOST_SANDBOX_REVISION } from '../../wire/jobs/sandbox-revision.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { findSandboxHelper } from '../sandbox/helper-program.ts'
import { hostMounts } from '../sandbox/sandbox-layout.ts'
import { createSandboxDirectory, revisionMarker } from '../sandbox/sandbox.ts'
import { spawnPiped } from '../../io/process/spawn-piped.ts'

export interface HostFilesScan {
  /** Hash of the name, type, mode, size and times of every file. */
  readonly digest: Digest
  /** Time of the latest change to any watched file or directory. */
  readonly newestWallMs: number
  /** Number of unwatched directories, whose changes only the next scan finds. */
  readonly unwatchedCount: number
}

export interface HostFileChangeListener {
  /** Reports a changed file, at most once between two scans. A scan in progress may have missed the change. */
  changed(path: string): void
  scanned(scan: HostFilesScan): void
  /** Called if the watcher process exits unexpectedly. */
  ended(reason: string): void
}

export interface FileWatcher extends Disposable {
  scan(): void
}

/** Starts the watcher process. `data` is the data directory. Rejects if the helper program is unavailable. */
export async function startFileWatcher(
  { data, ignored }: { readonly data: string; readonly ignored: readonly string[] },
  listener: HostFileChangeListener,
): Promise<FileWatcher> {
  const program = await findSandboxHelper(await createSandboxDirectory(data))
  // A result from before the first scan has no digest, and counts only if nothing has changed since it was built.
  const revisedWallMs = Math.floor(ifAccessible(() => statSync(revisionMarker(data)).mtimeMs) ?? 0)
  const mounts = hostMounts()
  // Do not watch the Nix and Guix stores: their objects are immutable, so the mounted paths identify the contents.
  const roots = mounts
    .filter(
      ({ kind, from }) =>
        kind !== 'link' && !NIX_STORE_DIRECTORIES.some((store) => from.startsWith(store)),
    )
    .map(({ from }) => from)
  const skipped = [data, ...ignored].map((path) => ifAccessible(() => realpathSync(path)) ?? path)
  const args = [
    String(Math.floor(statSync('/').birthtimeMs / 1000)),
    ...roots.map((path) => `+${path}`),
    ...skipped.map((path) => `-${path}`),
  ]
  const child = spawnPiped(program, args, {
    env: { MESH_WATCHER: '1' },
    // ^C in the terminal of the daemon must not end the watcher while builds still finish.
    detached: true,
  })
  const lines = createInterface({ input: child.stdout })
  lines.on('line', (line) => {
    const [kind, sum, newest, unwatched] = line.split(' ')
    if (kind === 'changed') listener.changed(line.slice('changed '.length))
    else
      listener.scanned({
        digest: sha256(JSON.stringify([HOST_SANDBOX_REVISION, mounts, sum])),
        newestWallMs: Math.max(Number(newest), revisedWallMs),
        unwatchedCount: Number(unwatched),
      })
  })
  let isOver = false
  const end = (reason?: string): void => {
    if (isOver) return
    isOver = true
    lines.removeAllListeners('line')
    child.kill('SIGKILL')
    if (reason !== undefined) listener.ended(reason)
  }
  for (const source of [child, child.stdin, lines])
    source.on('error', ({ message }: Error) => end(message))
  child.on('exit', (code, signal) => end(`it ended with ${signal ?? code}`))
  return { scan: () => void child.stdin.write('s'), [Symbol.dispose]: () => end() }
}
