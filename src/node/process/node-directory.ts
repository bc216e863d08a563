/**
 * The data directory of one daemon: made, held exclusively, and described to others by node.json.
 *
 * What excludes a second daemon is flock(2) on the file `lock`, which the kernel releases however its
 * holder dies. Node cannot call it. The addon can, and so can flock(1), on an open file that it shares with this process.
 * Where both are missing, the pid and start time in the file decide; the store's own lock is a
 * second line behind both.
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
import { quoted } from '../../base/quote.ts'
import { statOf } from '../../proc/process-stat.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { LOCK_FILE, NODE_FILE, SOCKET_FILE, type NodeFile } from '../../wire/machines/node-file.ts'
import { loadAddon, type Addon } from './addon.ts'

/** `sun_path` of unix(7) has 108 bytes, the last of them NUL. */
const SOCKET_PATH_BYTES_MAX = 107
/** The exit status of flock(1) when another process has the lock. */
const FLOCK_CONFLICT = 1

const Holder = z.object({ pid: z.int().min(1), startTicks: z.string() })
type Holder = z.infer<typeof Holder>

export interface NodeDirectory extends AsyncDisposable {
  /** Absolute, mode 0700. */
  readonly path: string
  /** Where the API listens; nothing is there yet. */
  readonly socketPath: string
  /** Tells the world: writes node.json, whole or not at all. */
  publish(file: NodeFile): Promise<void>
  /** Removes node.json and the socket, and lets go of the directory. Idempotent. */
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Makes and takes a data directory, and clears what a killed daemon left in it.
 *
 * Throws MESH0105 when another daemon has it, MESH0104 when it cannot be used.
 */
export async function openNodeDirectory(options: {
  /** Absolute. */
  readonly path: string
  /** For the socket, when the path in the data directory is too long for one. */
  readonly temporary: string
  readonly addon?: Addon
  /** The program to lock with where the addon cannot; another name in tests. */
  readonly flock?: string
  /** What to do when another daemon has it; by default that is to take another directory. */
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
    // It may have been there, and wider: so does systemd make them.
    chmodSync(path, 0o700)
  } catch (error) {
    if (isDiskFull(error))
      throw new MeshError('MESH0503', messageOf(error), { where: path, cause: error })
    throw new MeshError('MESH0104', `the data directory cannot be used: ${messageOf(error)}`, {
      where: path,
      hints: [
        // So it is with volumes that Kubernetes gives to a group.
        hasCode(error, 'EPERM')
          ? `it belongs to another user: name a directory in it, which the node makes: --data ${quoted(join(path, 'node'))}`
          : 'choose another one: --data DIR',
      ],
      cause: error,
    })
  }
}

/** The open file is the lock: it is held until the file is closed. */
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
    // Read after that: what a killed daemon wrote is replaced once the lock is held.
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

/** Whether the lock was free; undefined where there is no way to lock. */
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
    return undefined // empty, or cut off by a crash: its writer is gone or has not finished
  }
}

/** The process that has the data directory now, if any. */
export async function findHolder(directory: string): Promise<number | undefined> {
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

/** Undefined for a process that is gone. */
const startTicks = (pid: number): string | undefined => statOf(pid)?.startTicks.toString()

/** To somebody who starts a daemon, perhaps with other flags than that of a package has. */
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

/** The same directory at each start, so that killed daemons leave one at most. */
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
  // Another user made it first, in a directory that all users may write to: it is left alone.
  return mkdtemp(join(temporary, 'mesh-'))
}

async function describe(path: string) {
  const stats = await lstat(path)
  return { uid: stats.uid, mode: stats.mode, isDirectory: stats.isDirectory() }
}
