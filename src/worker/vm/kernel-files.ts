/** Finds a kernel and its modules in a root directory: that of this machine, or a tree that a job brings. */
import { open, readdir, realpath, stat } from 'node:fs/promises'
import { basename, join, relative } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { KERNEL_HEAD_BYTES, KERNEL_NAME, kernelSystemOf } from '../../formats/kernel-image.ts'

const MODULE_PLACES = ['usr/lib/modules', 'lib/modules']

/** An error that is blamed on the guest kernel, not on the worker. */
export class BadKernelError extends Error {}

/** A kernel's files. The paths are relative to the root, with symlinks resolved. */
export interface KernelFiles {
  readonly image: string
  /** Empty for a kernel whose file has no version in its name, and no modules. */
  readonly version: string
  readonly modules: string | undefined
  readonly system: string
}

/** Resolves a path in an untrusted tree. Returns undefined if it is missing or a symlink leads outside `root`. */
export async function resolveInsideRoot(root: string, path: string): Promise<string | undefined> {
  try {
    const inner = relative(await realpath(root), await realpath(join(root, path)))
    return inner === '..' || inner.startsWith('../') ? undefined : inner
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'ELOOP', 'ENAMETOOLONG')) return undefined
    throw error
  }
}

async function pathsIn(root: string, path: string): Promise<string[]> {
  const inner = await resolveInsideRoot(root, path)
  if (inner === undefined || !(await stat(join(root, inner))).isDirectory()) return []
  return (await readdir(join(root, inner))).map((name) => join(inner, name))
}

/** The kernel of the `preferred` version, else the newest one; undefined for none. Throws BadKernelError. */
export async function findKernel(
  root: string,
  preferred?: string,
): Promise<KernelFiles | undefined> {
  const modules = new Map<string, string>()
  for (const place of MODULE_PLACES)
    for (const path of await pathsIn(root, place)) modules.set(basename(path), path)
  const [onlyVersion = ''] = modules.size === 1 ? modules.keys() : []
  const candidates = [
    ...(await pathsIn(root, 'boot')).flatMap((path) => {
      const name = KERNEL_NAME.exec(basename(path))
      return name === null ? [] : [{ path, version: name[1] ?? onlyVersion }]
    }),
    // Fedora and Arch keep a kernel beside its modules.
    ...[...modules].map(([version, path]) => ({ path: join(path, 'vmlinuz'), version })),
  ].map(({ path, version }) => ({
    path,
    version,
    rank: version === preferred ? 2 : Number(modules.has(version)),
  }))
  candidates.sort(
    (a, b) => b.rank - a.rank || b.version.localeCompare(a.version, 'en', { numeric: true }),
  )
  for (const { path, version } of candidates) {
    const image = await resolveInsideRoot(root, path)
    if (image === undefined || !(await stat(join(root, image))).isFile()) continue
    // Alpine's kernel file name has only the flavour, so fall back to the only module directory.
    const directory =
      modules.get(version) ?? (modules.size === 1 ? modules.get(onlyVersion) : undefined)
    const inner = directory && (await resolveInsideRoot(root, directory))
    const hasModules = inner !== undefined && (await stat(join(root, inner))).isDirectory()
    const system = await systemOf(root, image)
    return { image, version, modules: hasModules ? inner : undefined, system }
  }
  return undefined
}

async function systemOf(root: string, image: string): Promise<string> {
  await using file = await open(join(root, image))
  const { buffer } = await file.read({ buffer: Buffer.alloc(KERNEL_HEAD_BYTES) })
  const system = kernelSystemOf(buffer)
  if (system !== undefined) return system
  throw new BadKernelError(`/${image} is no Linux kernel for x86_64 or aarch64`)
}
