/**
 * Access to the cgroup file system, as an interface, so that cgroup v2 can be tested on a v1 machine and vice versa.
 *
 * Synchronous: each call takes a few microseconds, and a build must be in its cgroup before it continues.
 */
import {
  closeSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  readSync,
  rmdirSync,
  writeFileSync,
} from 'node:fs'
import { hasCode } from '../../base/errors.ts'

/** Size of the read buffer. The largest counter file, `memory.stat`, is 2 KiB. */
const COUNTERS_BYTES_MAX = 16 * 1024

export interface CounterFileHandle extends Disposable {
  /** Returns the file's current content, or undefined if it is no longer readable. */
  read(): string | undefined
}

export interface ControlFiles {
  /** Returns undefined if the file is missing or unreadable. */
  read(path: string): string | undefined
  /** Opens a counter file for repeated reads. Returns undefined if it is missing or unreadable. */
  open(path: string): CounterFileHandle | undefined
  /** Writes a cgroup file. Throws the system error if the kernel rejects the value. */
  write(path: string, text: string): void
  /** Creates a cgroup. Throws EEXIST if it exists. */
  make(path: string): void
  /** Removes a cgroup. Throws EBUSY while it has processes or child cgroups. */
  remove(path: string): void
  /** Lists the names of the child cgroups; empty if `path` does not exist. */
  groupsIn(path: string): string[]
}

export const kernelControlFiles: ControlFiles = {
  read: (path) => orUnknown(() => readFileSync(path, 'utf8')),
  open: openCounters,
  write: (path, text) => writeFileSync(path, text),
  make: (path) => mkdirSync(path),
  remove: (path) => rmdirSync(path),
  groupsIn(path) {
    try {
      return readdirSync(path, { withFileTypes: true })
        .filter((entry) => entry.isDirectory())
        .map(({ name }) => name)
    } catch (error) {
      if (!hasCode(error, 'ENOENT', 'EACCES', 'ENOTDIR')) throw error
      return []
    }
  },
}

let shared: Buffer | undefined

/** Keeps a counter file open, because opening it costs more than reading it. */
function openCounters(path: string): CounterFileHandle | undefined {
  const file = orUnknown(() => openSync(path, 'r'))
  if (file === undefined) return undefined
  const room = (shared ??= Buffer.allocUnsafeSlow(COUNTERS_BYTES_MAX))
  return {
    read: () =>
      orUnknown(() => room.toString('latin1', 0, readSync(file, room, 0, room.length, 0))),
    [Symbol.dispose]: () => closeSync(file),
  }
}

function orUnknown<T>(ask: () => T): T | undefined {
  try {
    return ask()
  } catch {
    return undefined
  }
}

/** Returns the PIDs in a cgroup that are visible to this process. */
export function processesIn(files: ControlFiles, path: string): number[] {
  return (files.read(`${path}/cgroup.procs`) ?? '')
    .split('\n')
    .map(Number)
    .filter((pid) => pid > 0)
}

/** Returns the value of the line `NAME VALUE` in `text`, or 0 if there is none. */
export function counterValue(text: string | undefined, name: string): number {
  for (const line of (text ?? '').split('\n'))
    if (line.startsWith(`${name} `)) return Number(line.slice(name.length + 1))
  return 0
}
