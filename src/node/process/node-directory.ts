/**
 * Creates and locks a daemon's data directory, and publishes node.json in it.
 *
 * A second daemon is excluded by flock(2) on the file `lock`, which the kernel releases however its holder dies. Node
 * has no flock, so the addon or flock(1) on an inherited descriptor takes the lock. If both are missing, the PID and
 * start time in the file decide. The store's own lock is a further safeguard.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  chmodSync,
  closeSync,
  ftruncateSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { lstat, mkdir, mkdtemp, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import * as z from 'zod'
import { hasCode, isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import { statOf } from '../../proc/process-stat.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { sha256 } from '../../wire/core/digest.ts'
import {
  LOCK_FILE,
  NODE_FILE,
  SOCKET_FILE,
  type DaemonInfoFile,
} from '../../wire/machines/node-file.ts'
import { loadAddon, type Addon } from './addon.ts'

/** `sun_path` of unix(7) has 108 bytes, the last of them NUL. */
const SOCKET_PATH_BYTES_MAX = 107
/** The exit status of flock(1) when another process has the lock. */
const FLOCK_CONFLICT = 1

/** What a node may write into its data directory. */
export const DATA_ENTRIES: ReadonlySet<string> = new Set([
  ...[LOCK_FILE, NODE_FILE, SOCKET_FILE, 'bearer', 'identity', 'members', 'facts', 'audit'],
  ...['journal', 'before-etcd', 'state', 'outbox', 'known-nodes.json', 'reloaded.json', 'power'],
  ...['store', 'caches', 'archives', 'bucket', 'programs', 'cache-history.json', 'spare'],
  ...['actions', 'objects'],
  ...['build', 'trees', 'sandbox', 'vm', 'attempts.ndjson', 'file-hashes.json'],
])

const Holder = z.object({ pid: z.int().min(1), startTicks: z.string() })
type Holder = z.infer<typeof Holder>

export interface NodeDirectory extends AsyncDisposable {
  /** Absolute path of the directory, which has mode 0700. */
  readonly path: string
  /** Path for the API socket, which does not exist yet. */
  readonly socketPath: string
  /** Writes node.json atomically. */
  publish(file: DaemonInfoFile): Promise<void>
  /** Removes node.json and the socket, and releases the lock. Idempotent. */
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Creates and locks a data directory, and removes stale files left by a killed daemon. Throws MESH0105 if another
 * daemon holds the directory, and MESH0104 if it is unusable.
 */
export async function openNodeDirectory(options: {
  readonly path: string
  /** Fallback directory for the socket, if a path in the data directory would be too long. */
  readonly temporary: string
  readonly addon?: Addon
  /** The flock(1) program, used if the addon is unavailable. Tests override it. */
  readonly flock?: string
  /** Error hint for when another daemon holds the directory; replaces the default hints. */
  readonly adviceWhenTaken?: string
  /** Called when this process has the lock of the directory, before it writes anything there. */
  readonly onTaken?: () => Promise<void>
}): Promise<NodeDirectory> {
  const { path } = options
  await makePrivate(path)
  const lock = await takeLock(path, options)
  const nodeFile = join(path, NODE_FILE)
  let socketPath: string
  try {
    rmSync(nodeFile, { force: true })
    socketPath = await placeSocket(path, options.temporary)
  } catch (error) {
    closeSync(lock)
    throw error
  }
  let isDisposed = false
  return {
    path,
    socketPath,
    async publish(file) {
      const draft = `${nodeFile}.new`
      writeFileSync(draft, `${JSON.stringify(file)}\n`, { mode: 0o644 })
      renameSync(draft, nodeFile)
    },
    async [Symbol.asyncDispose]() {
      if (isDisposed) return
      isDisposed = true
      rmSync(nodeFile, { force: true })
      rmSync(socketPath, { force: true })
      ftruncateSync(lock)
      closeSync(lock)
    },
  }
}

async function makePrivate(path: string): Promise<void> {
  try {
    await makeDirectories(path, 0o700)
    // An existing directory may have looser permissions, e.g. if systemd created it.
    chmodSync(path, 0o700)
  } catch (error) {
    if (isDiskFull(error))
      throw new MeshError('MESH0503', messageOf(error), { where: path, cause: error })
    throw new MeshError('MESH0104', `the data directory cannot be used: ${messageOf(error)}`, {
      where: path,
      hints: [
        // EPERM occurs on Kubernetes volumes that are shared through a group.
        hasCode(error, 'EPERM')
          ? `it belongs to another user: name a directory in it, which the node makes: --data ${quoteIfNeeded(join(path, 'node'))}`
          : 'choose another one: --data DIR',
      ],
      cause: error,
    })
  }
}

/** Locks the directory and returns the lock file's descriptor. Closing it releases the lock. */
async function takeLock(
  directory: string,
  {
    addon = loadAddon(),
    flock = 'flock',
    adviceWhenTaken,
    onTaken,
  }: Omit<Parameters<typeof openNodeDirectory>[0], 'path'>,
): Promise<number> {
  const file = openSync(join(directory, LOCK_FILE), 'a+', 0o600)
  try {
    const wasFree = addon.lock?.(file) ?? (await tryFlock(file, flock))
    // Read the holder only after trying the lock, since a new holder overwrites a killed daemon's entry.
    const holder = parseHolder(readFileSync(file, 'utf8'))
    if (wasFree === false || (wasFree === undefined && isRunning(holder)))
      throw heldBy(holder, directory, adviceWhenTaken)
    await onTaken?.()
    ftruncateSync(file)
    const self: Holder = { pid: process.pid, startTicks: startTicks(process.pid) ?? '' }
    writeFileSync(file, `${JSON.stringify(self)}\n`)
    return file
  } catch (error) {
    closeSync(file)
    throw error
  }
}

/** Tries to lock with flock(1). Returns whether it succeeded, or undefined if locking is unavailable. */
async function tryFlock(file: number, flock: string): Promise<boolean | undefined> {
  const child = spawn(flock, ['--exclusive', '--nonblock', '3'], {
    stdio: ['ignore', 'ignore', 'ignore', file],
  })
  try {
    const [code]: unknown[] = await once(child, 'close')
    return code === 0 ? true : code === FLOCK_CONFLICT ? false : undefined
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'EACCES')) return undefined
    throw error
  }
}

function parseHolder(text: string): Holder | undefined {
  try {
    return Holder.safeParse(JSON.parse(text)).data
  } catch {
    return undefined // The lock file is empty or truncated: its writer crashed or has not finished.
  }
}

/** Returns the PID of the process that holds the data directory, if any. */
export async function findLockHolder(directory: string): Promise<number | undefined> {
  let text: string
  try {
    text = await readFile(join(directory, LOCK_FILE), 'utf8')
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR')) return undefined
    throw error
  }
  const holder = parseHolder(text)
  return isRunning(holder) ? holder?.pid : undefined
}

function isRunning(holder: Holder | undefined): boolean {
  if (holder === undefined || holder.pid === process.pid) return false
  return startTicks(holder.pid) === holder.startTicks
}

/** Returns a process's start time, or undefined if it has exited. */
const startTicks = (pid: number): string | undefined => statOf(pid)?.startTicks.toString()

/** Hints for a user who starts a second daemon, perhaps to change the flags of the packaged service. */
const ADVICE = [
  'where systemd has started it, give it your flags there: mesh-node install-service FLAGS',
  'or give this daemon a directory of its own: --data DIR',
]

function heldBy(holder: Holder | undefined, directory: string, advice?: string): MeshError {
  const who = holder === undefined ? 'another daemon' : `the daemon with pid ${holder.pid}`
  return new MeshError('MESH0105', `the data directory ${directory} is used by ${who}`, {
    hints: [
      `look at it: mesh status --data ${directory}`,
      ...(advice === undefined ? ADVICE : [advice]),
    ],
  })
}

/** A free path for the socket, at most SOCKET_PATH_BYTES_MAX long. */
async function placeSocket(directory: string, temporary: string): Promise<string> {
  const near = join(directory, SOCKET_FILE)
  const path = fits(near) ? near : join(await makeShortDirectory(directory, temporary), SOCKET_FILE)
  if (!fits(path))
    throw new MeshError(
      'MESH0104',
      `no path for the socket is short enough: ${path} has more than ${SOCKET_PATH_BYTES_MAX} bytes`,
      {
        hints: ['choose a shorter one: --data DIR, or set TMPDIR'],
      },
    )
  rmSync(path, { force: true })
  return path
}

const fits = (path: string): boolean => Buffer.byteLength(path) <= SOCKET_PATH_BYTES_MAX

/** Creates a short directory for the socket. Its name is stable, so killed daemons leave at most one behind. */
async function makeShortDirectory(directory: string, temporary: string): Promise<string> {
  const path = join(temporary, `mesh-${sha256(directory).slice(0, 16)}`)
  try {
    await mkdir(path, { mode: 0o700 })
    return path
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
  const { uid, mode, isDirectory } = await describe(path)
  if (isDirectory && uid === process.getuid?.() && (mode & 0o077) === 0) return path
  // Another user took that name in the shared temporary directory, so use a random name.
  return mkdtemp(join(temporary, 'mesh-'))
}

async function describe(path: string) {
  const stats = await lstat(path)
  return { uid: stats.uid, mode: stats.mode, isDirectory: stats.isDirectory() }
}
