/**
 * Provides `/bin/sh` to Nix builds. Nix's own sandbox has a shell that is not an input, and `system`, `popen` and
 * scripts fail without it. Guix gives its builders none.
 */
import { lstatSync, readlinkSync, realpathSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { readElf } from '../../formats/elf.ts'
import { LibraryResolver } from '../../formats/libraries.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { NIX_STORE_DIRECTORIES } from '../../nix/encoding/store-path.ts'
import type { BuildInput, BuildSpec } from '../executor/executor-protocol.ts'

/** A file mount in the sandbox. */
interface Place {
  readonly kind: 'file'
  readonly from: string
  readonly at: string
}

const PLACE = '/bin/sh'
/** Matches builders that are shells, as in nearly all of nixpkgs. Being inputs, they are the same on all machines. */
const SHELLS = /(?:^|[/-])(?:(?:ba|da|a|k|mk|z)?sh|busybox)$/
const FILES_MAX = 32
/** Maximum number of symlinks in one path, as in Linux. */
const LINKS_MAX = 40

const isInNixStore = (path: string): boolean =>
  NIX_STORE_DIRECTORIES.some((directory) => path.startsWith(`${directory}/`))

/** Returns the mounts that provide `/bin/sh` and its dependencies. It is a file: a link would reveal a store path. */
export function binShMountsFor({
  argv: [builder = ''],
  inputs,
}: Pick<BuildSpec, 'argv' | 'inputs'>): readonly Place[] {
  const from = SHELLS.test(builder) ? findInputFile(inputs, builder) : undefined
  return from === undefined ? ownShell() : [{ kind: 'file', from, at: PLACE }]
}

/** Returns the host path of the regular file that the build sees at `path`. Links lead only to other inputs. */
function findInputFile(inputs: readonly BuildInput[], path: string): string | undefined {
  const pending = path.split('/')
  let at = '/'
  let linkCount = 0
  for (let name = pending.shift(); name !== undefined; name = pending.shift()) {
    const next = join(at, name)
    const source = sourceAt(inputs, next)
    if (source?.kind === 'file') return pending.length === 0 ? source.hostPath : undefined
    if (source?.kind !== 'symlink') at = next
    else if (++linkCount > LINKS_MAX) return undefined
    else {
      pending.unshift(...source.target.split('/'))
      at = source.target.startsWith('/') ? '/' : dirname(next)
    }
  }
  return undefined
}

/** Describes what the inputs have at `path`, whose parents must not be links. */
function sourceAt(inputs: readonly BuildInput[], path: string): BuildInput['source'] | undefined {
  const input = inputs.find((one) => `${path}/`.startsWith(`${one.path}/`))
  if (input?.source.kind !== 'dir') return input?.source
  const hostPath = input.source.hostPath + path.slice(input.path.length)
  const found = ifAccessible(() => lstatSync(hostPath))
  if (found === undefined) return undefined
  if (found.isSymbolicLink()) return { kind: 'symlink', target: readlinkSync(hostPath) }
  return { kind: found.isFile() ? 'file' : 'dir', hostPath }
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
    if (isInNixStore(from)) return []
    mounts.push({ kind: 'file', from, at: path })
    if (elf.interpreter !== undefined) open.push({ path: elf.interpreter, rpaths: [] })
    for (const needed of libraries.neededBy({ elf, path, rpaths })) {
      if (needed.path === undefined) return []
      open.push({ path: needed.path, rpaths: needed.rpaths })
    }
  }
  return mounts
}
