/**
 * Provides `/bin/sh` to Nix builds. Nix's own sandbox has a shell that is not an input, and `system`, `popen` and
 * scripts fail without it. Guix gives its builders none.
 */
import { realpathSync } from 'node:fs'
import { readElf } from '../../formats/elf.ts'
import { LibraryResolver } from '../../formats/libraries.ts'
import { STORE_DIRECTORIES } from '../../nix/store-path.ts'

/** A file mount or symlink in the sandbox. */
interface Place {
  readonly kind: 'file' | 'link'
  readonly from: string
  readonly at: string
}

const PLACE = '/bin/sh'
/** Matches builders that are shells, as in nearly all of nixpkgs. Being inputs, they are the same on all machines. */
const SHELLS = /(?:^|[/-])(?:(?:ba|da|a|k|mk|z)?sh|busybox)$/
const FILES_MAX = 32

const isInStore = (path: string): boolean =>
  STORE_DIRECTORIES.some((directory) => path.startsWith(`${directory}/`))

/** Returns the mounts that provide `/bin/sh` and its dependencies to a build with this builder. */
export function binShMountsFor(builder: string): readonly Place[] {
  return isInStore(builder) && SHELLS.test(builder)
    ? [{ kind: 'link', from: builder, at: PLACE }]
    : ownShell()
}

/** The shell of this machine, with its loader and libraries; empty where they cannot be given to a build. */
function ownShell(): Place[] {
  const libraries = new LibraryResolver()
  const mounts: Place[] = []
  const open = [{ path: PLACE, rpaths: [] as readonly string[] }]
  for (let next = open.shift(); next !== undefined; next = open.shift()) {
    const { path, rpaths } = next
    if (mounts.some(({ at }) => at === path)) continue
    const elf = readElf(path)
    if (elf === undefined || mounts.length >= FILES_MAX) return []
    const from = realpathSync(path)
    // A build's store must contain only its inputs, so a shell from the host's store cannot be used.
    if (isInStore(from)) return []
    mounts.push({ kind: 'file', from, at: path })
    if (elf.interpreter !== undefined) open.push({ path: elf.interpreter, rpaths: [] })
    for (const needed of libraries.neededBy({ elf, path, rpaths })) {
      if (needed.path === undefined) return []
      open.push({ path: needed.path, rpaths: needed.rpaths })
    }
  }
  return mounts
}
