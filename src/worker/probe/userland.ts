/**
 * Detects a root file system's system (from ELF headers) and distribution (from os-release). Nothing is executed, so
 * this works for foreign roots too.
 *
 * A machine's native system is that of its userland, not of the kernel or Node: in a 32-bit userland under a 64-bit
 * kernel, `cc` makes 32-bit programs.
 */
import { lstatSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { join, posix } from 'node:path'
import { readElf } from '../../formats/elf.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'

export interface HostPlatform {
  /** The distribution, such as `debian` with version `12`. A rolling distribution has no version. */
  readonly id: string
  readonly version: string
  /** `id` and `version` in one word, for display only. */
  readonly label: string
}

export interface ProbedUserland {
  /** Undefined if the system cannot be detected. */
  readonly system: string | undefined
  readonly platform: HostPlatform
  /** The files from which `system` and `platform` were detected. */
  readonly how: string
}

const LABEL_CHARS_MAX = 64
const RELEASE_FILES = ['/etc/os-release', '/usr/lib/os-release']
/** Common programs. The ELF header of the first that exists determines the system. */
const WITNESSES = ['/bin/sh', '/usr/bin/sh', '/bin/busybox', '/usr/bin/env', '/sbin/init']
const LIBRARY_DIRECTORIES = ['/lib', '/usr/lib', '/lib64', '/usr/lib64', '/lib32']
const LIBC_NAME = /^(?:libc\.so\.6|ld-musl-[a-z0-9_]+\.so\.1|libc\.musl-[a-z0-9_]+\.so\.1)$/
const DIRECTORIES_MAX = 256
const LINKS_MAX = 40
const RELEASE_BYTES_MAX = 64 * 1024

/** Inspects the userland under `root`, resolving symlinks as if chrooted there. */
export function readUserland(root = '/'): ProbedUserland {
  const release = findRelease(root)
  const found = witnessOf(root) ?? libcOf(root)
  const platform = platformOf(release?.text ?? '')
  const told = release === undefined ? 'no os-release' : release.path
  return {
    system: found?.system,
    platform,
    how: `${found === undefined ? 'no program whose header tells the system' : `header of ${found.path}`}; ${told}`,
  }
}

/** Parses ID and VERSION_ID from an os-release(5) file. */
export function parseOsRelease(text: string): { readonly id: string; readonly version: string } {
  const values = new Map<string, string>()
  for (const line of text.split('\n')) {
    const [, name, value] = /^([A-Z_]+)=(.*)$/.exec(line.trim()) ?? []
    if (name !== undefined && value !== undefined)
      values.set(name, value.replace(/^(["'])(.*)\1$/, '$2'))
  }
  return { id: values.get('ID') ?? 'linux', version: values.get('VERSION_ID') ?? '' }
}

function platformOf(text: string): HostPlatform {
  const { id, version } = parseOsRelease(text)
  const label = [id, version]
    .filter((word) => word !== '')
    .join('-')
    .replaceAll(/\p{Cc}/gu, '')
    .slice(0, LABEL_CHARS_MAX)
    .toWellFormed()
  return { id, version, label }
}

function findRelease(root: string): { path: string; text: string } | undefined {
  for (const path of RELEASE_FILES) {
    const place = resolveInRootfs(root, path)
    if (place === undefined) continue
    const text = ifAccessible(() => readFileSync(join(root, place), 'utf8'))
    if (text !== undefined) return { path, text: text.slice(0, RELEASE_BYTES_MAX) }
  }
  return undefined
}

interface Witness {
  readonly path: string
  readonly system: string
}

function witnessOf(root: string): Witness | undefined {
  for (const path of WITNESSES) {
    const system = systemAt(root, path)
    if (system !== undefined) return { path, system }
  }
  return undefined
}

/** Detects the system from the C library, which even an image without a shell usually has. */
function libcOf(root: string): Witness | undefined {
  const directories = [...LIBRARY_DIRECTORIES]
  // Add Debian's multiarch subdirectories.
  for (const directory of LIBRARY_DIRECTORIES)
    for (const name of namesIn(root, directory))
      if (/^[a-z0-9_]+-linux-[a-z0-9]+$/.test(name)) directories.push(`${directory}/${name}`)
  const systems = new Map<string, string>()
  for (const directory of directories.slice(0, DIRECTORIES_MAX))
    for (const name of namesIn(root, directory)) {
      if (!LIBC_NAME.test(name)) continue
      const path = `${directory}/${name}`
      const system = systemAt(root, path)
      if (system !== undefined && !systems.has(system)) systems.set(system, path)
    }
  const [only] = systems
  // With C libraries of several systems, the result is ambiguous.
  return only === undefined || systems.size > 1 ? undefined : { system: only[0], path: only[1] }
}

function systemAt(root: string, path: string): string | undefined {
  const place = resolveInRootfs(root, path)
  return place === undefined ? undefined : readElf(join(root, place))?.system
}

function namesIn(root: string, path: string): string[] {
  const place = resolveInRootfs(root, path)
  if (place === undefined) return []
  return (ifAccessible(() => readdirSync(join(root, place))) ?? []).toSorted()
}

/** Resolves symlinks in `path` without ever leaving `root`. Returns undefined if the target does not exist. */
export function resolveInRootfs(root: string, path: string): string | undefined {
  let open = posix.normalize(`/${path}`).split('/').filter(Boolean)
  let done = '/'
  let links = 0
  for (let word = open.shift(); word !== undefined; word = open.shift()) {
    if (word === '..') {
      done = posix.dirname(done)
      continue
    }
    const next = posix.join(done, word)
    const found = ifAccessible(() => lstatSync(join(root, next)))
    if (found === undefined) return undefined
    if (!found.isSymbolicLink()) {
      done = next
      continue
    }
    links += 1
    if (links > LINKS_MAX) return undefined
    const target = readlinkSync(join(root, next))
    if (target.startsWith('/')) done = '/'
    open = [...target.split('/').filter((segment) => segment !== '' && segment !== '.'), ...open]
  }
  return done
}
