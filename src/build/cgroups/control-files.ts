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

/** The longest file of numbers, `memory.stat`, has 2 KiB. */
const COUNTERS_BYTES_MAX = 16 * 1024

export interface OpenCounters extends Disposable {
  /** Returns the present text of the open file; undefined where the file cannot be read any more. */
  read(): string | undefined
}

export interface ControlFiles {
  /** Undefined where it is not there or cannot be read. */
  read(path: string): string | undefined
  /** Opens a file of numbers that is read again and again. Undefined where the file is not there or cannot be read. */
  open(path: string): OpenCounters | undefined
  /** Throws the kernel's error. */
  write(path: string, text: string): void
  /** Makes one group. Throws EEXIST where it is there already. */
  make(path: string): void
  /** Throws EBUSY while the group has processes or groups in it. */
  remove(path: string): void
  /** Names of the groups in a group; none where it is not there. */
  groupsIn(path: string): string[]
}

/** Of the kernel itself. */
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

/** To open a file takes the kernel longer than to read it. */
function openCounters(path: string): OpenCounters | undefined {
  const file = orUnknown(() => openSync(path, 'r'))
  if (file === undefined) return undefined
  const room = (shared ??= Buffer.allocUnsafeSlow(COUNTERS_BYTES_MAX))
  return {
    read: () =>
      orUnknown(() => room.toString('latin1', 0, readSync(file, room, 0, room.length, 0))),
    [Symbol.dispose]: () => closeSync(file),
  }
}

/** Whatever the reason for a failure is, what the file tells is not known here. */
function orUnknown<T>(ask: () => T): T | undefined {
  try {
    return ask()
  } catch {
    return undefined
  }
}

/** The processes of one group, as this process sees them. */
export function processesIn(files: ControlFiles, path: string): number[] {
  return (files.read(`${path}/cgroup.procs`) ?? '')
    .split('\n')
    .map(Number)
    .filter((pid) => pid > 0)
}

/** A line `NAME VALUE` of a file of such lines; 0 where there is none. */
export function numberIn(text: string | undefined, name: string): number {
  for (const line of (text ?? '').split('\n'))
    if (line.startsWith(`${name} `)) return Number(line.slice(name.length + 1))
  return 0
}
