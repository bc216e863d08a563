/** Reads small kernel and system files relative to the configured machine root. */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../../base/errors.ts'

const NAMES_MAX = 1024

/** Uses synchronous reads: the files are tiny and in memory, so the thread pool would cost more. */
export class MachineFiles {
  readonly root: string

  /** `root` is `/`, or where a container has mounted its host's `/proc`, `/sys`, `/run` and `/dev`. */
  constructor(root: string) {
    this.root = root
  }

  /** Reads a file, or returns undefined if it is missing or unreadable. */
  read(path: string): string | undefined {
    return quietly(() => readFileSync(join(this.root, path), 'utf8'))
  }

  /** Returns a directory's sorted entries, or undefined if it is missing. */
  list(path: string): string[] | undefined {
    return quietly(() => readdirSync(join(this.root, path)).toSorted().slice(0, NAMES_MAX))
  }

  /** Returns a file's access time and owner. */
  touched(path: string): { readonly atWallMs: number; readonly uid: number } | undefined {
    return quietly(() => {
      const { atimeMs, uid } = statSync(join(this.root, path))
      return { atWallMs: atimeMs, uid }
    })
  }
}

/** Returns undefined if `read` fails because the kernel, a container or permissions hide the file. */
function quietly<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch (error) {
    if (
      !hasCode(
        error,
        'ENOENT',
        'ENOTDIR',
        'EACCES',
        'EPERM',
        'ESRCH',
        'ENODEV',
        'EIO',
        'EINVAL',
        'ENOTSUP',
      )
    )
      throw error
    return undefined
  }
}
