/** A job has the project on one mount without options. These checks find where this machine's mounts make a difference. */
import { closeSync, openSync, readFileSync, readSync } from 'node:fs'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { isInside } from '../cc/job/relocation.ts'
import { findItem, type View } from './inputs/layer.ts'
import type { Observation } from './observation.ts'

/** Needs no permission to read. Node has no constant for it. */
const O_PATH = 0o10000000
const ELF_MAGIC = '\x7fELF'

/** Returns a directory of a move or a link that may fail here with EXDEV. */
export function findOtherMount({ moved }: Observation): string | undefined {
  const [first, ...others] = moved
  return first && others.find((path) => mountIdOf(path) !== mountIdOf(first))
}

/** Returns the libraries that a test has used below a `noexec` mount. Loading one needs no executable bit. */
export function librariesBelowNoexec(view: View, { found }: Observation): string[] {
  const points = readFileSync('/proc/self/mountinfo', 'utf8')
    .matchAll(/^(?:\S+ ){4}(\S+) \S*\bnoexec\b/gm)
    .map(([, point = '']) => unescaped(point).replace(/\/$/, ''))
    .toArray()
  return [...found].filter(
    (path) =>
      points.some((point) => isInside(path, point)) &&
      findItem(view, path)?.entry.kind === 'file' &&
      isElf(path),
  )
}

const unescaped = (field: string): string =>
  field.replaceAll(/\\(\d{3})/g, (_, octal: string) => String.fromCodePoint(Number(`0o${octal}`)))

/** Bind mounts of one file system have the same device number. */
const mountIdOf = (path: string): string | undefined =>
  withOpen(path, O_PATH, (fd) =>
    /^mnt_id:.*/m.exec(readFileSync(`/proc/self/fdinfo/${fd}`, 'latin1'))?.at(0),
  )

function isElf(path: string): boolean {
  const head = Buffer.alloc(ELF_MAGIC.length)
  withOpen(path, 'r', (fd) => readSync(fd, head))
  return head.toString('latin1') === ELF_MAGIC
}

function withOpen<T>(path: string, flags: number | 'r', use: (fd: number) => T): T | undefined {
  const fd = ifAccessible(() => openSync(path, flags))
  if (fd === undefined) return undefined
  try {
    return use(fd)
  } finally {
    closeSync(fd)
  }
}
