/** The files of the single-file program on a machine: its three names, and the versions that it has unpacked. */
import {
  chmod,
  copyFile,
  mkdir,
  readdir,
  readlink,
  realpath,
  rename,
  rm,
  symlink,
} from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { singleFileOf } from '../../../install/single-file.ts'
import type { ConfigIo, Env } from '../../config/config-io.ts'

const NAMES = ['mesh', 'mesh-node', 'mesh-serve'] as const
/** The root of this installation; the relative path works from both src/ and dist/. */
const ROOT = join(import.meta.dirname, '../../../..')
/** The name of an unpacked version. */
const VERSION_ID = /^\d+\.\d+\.\d+\S*-[0-9a-f]{16}$/

type User = Pick<ConfigIo, 'isRoot' | 'home'>

/** Returns the system-wide or per-user directory for executables. */
export const binOf = ({ isRoot, home }: User): string =>
  isRoot ? '/usr/local/bin' : join(home, '.local/bin')

/** Installs the single-file executable and symlinks for its other names. */
export async function placeFile(file: string, bin: string): Promise<void> {
  await mkdir(bin, { recursive: true })
  const [first, ...others] = NAMES
  const target = join(bin, first)
  if (resolve(file) !== target && !NAMES.some((name) => file === join(bin, name))) {
    // A running executable cannot be overwritten, so replace it by renaming.
    await copyFile(file, `${target}.new`)
    await chmod(`${target}.new`, 0o755)
    await rename(`${target}.new`, target)
  }
  for (const name of others) {
    await rm(join(bin, name), { force: true })
    await symlink(first, join(bin, name))
  }
}

/** Returns the single file and its links. A file of that name which is something else, such as npm's link, is not listed. */
export async function placedFiles(bin: string): Promise<string[]> {
  const [first, ...others] = NAMES
  const isLink = (await readlink(join(bin, first)).catch(() => undefined)) !== undefined
  if (isLink || (await singleFileOf(join(bin, first))) === undefined) return []
  const links = await Promise.all(
    others.map(async (name) =>
      (await readlink(join(bin, name)).catch(() => '')) === first ? [name] : [],
    ),
  )
  return [...links.flat(), first].map((name) => join(bin, name))
}

/** Returns the versions that the single file has unpacked for this user, here or in its usual place. */
export async function unpackedVersions(user: User, env: Env): Promise<string[]> {
  const cache = user.isRoot ? '/var/cache' : (env['XDG_CACHE_HOME'] ?? join(user.home, '.cache'))
  const isOwn = VERSION_ID.test(basename(ROOT)) && (user.isRoot || !ROOT.startsWith('/var/cache/'))
  const places = new Set([join(cache, 'mesh/programs'), ...(isOwn ? [dirname(ROOT)] : [])])
  return (await Promise.all([...places].map(versionsIn))).flat()
}

async function versionsIn(place: string): Promise<string[]> {
  const names = await readdir(place).catch(() => [])
  return names.filter((name) => VERSION_ID.test(name)).map((name) => join(place, name))
}

/** Removes the other versions beside the running one. A build that still uses one would break, so that one stays. */
export async function removeOldVersions(root = ROOT): Promise<void> {
  if (!VERSION_ID.test(basename(root))) return
  const pids = (await readdir('/proc').catch(() => [])).filter((name) => /^\d+$/.test(name))
  const running = await Promise.all(pids.map((pid) => readlink(`/proc/${pid}/exe`).catch(() => '')))
  for (const version of await versionsIn(dirname(root)))
    if (version !== root && !running.some((program) => program.startsWith(`${version}/`)))
      // A user may run a version that root has unpacked.
      await rm(version, { recursive: true, force: true }).catch(() => undefined)
}

/** Says which other installations this machine has, and whether the shell finds the service's own. */
export async function installationNotes(
  program: string,
  { io, env }: { readonly io: User; readonly env: Env },
): Promise<string[]> {
  const path = (env['PATH'] ?? '').split(':').filter((directory) => directory.startsWith('/'))
  const realOf = (file: string): Promise<string | undefined> =>
    realpath(file).catch(() => undefined)
  const own = await realOf(program)
  const others = new Map<string, string>()
  for (const directory of [...path, binOf(io), '/usr/local/bin', '/usr/bin']) {
    const file = join(directory, 'mesh-node')
    const real = await realOf(file)
    if (real !== undefined && real !== own && !others.has(real)) others.set(real, file)
  }
  const isHidden = dirname(program) === binOf(io) && !path.includes(binOf(io))
  return [
    ...[...others.values()].map(
      (file) =>
        `warning: ${file} is a second installation of mesh, and the service runs ${program}\n  remove one of them, so that mesh and the node have one version`,
    ),
    ...(isHidden
      ? [
          `${binOf(io)} is not in your PATH yet: log in again, or run: export PATH="${binOf(io)}:$PATH"`,
        ]
      : []),
  ]
}
