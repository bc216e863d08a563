/** Writes the files that a guest boots from: a copy of its kernel, and an initial file system with our init and the drivers. */
import { chmod, readFile, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { formatSize } from '../../base/units.ts'
import { cpioOf, fileEntry, CPIO_FILE_MODES } from '../../formats/cpio.ts'
import { KERNEL_BYTES_MAX } from '../../formats/kernel-image.ts'
import { Hasher, type Digest } from '../../wire/core/digest.ts'
import { BadKernelError, type KernelFiles } from './kernel-files.ts'
import { loadOrder, moduleIndex, readModules, readDecompressedFile } from './kernel-modules.ts'

/** Limits on the kernel modules that a guest loads at boot. */
const BOOT_MODULES_MAX = 64
const BOOT_MODULE_BYTES_MAX = 64 * 1024 * 1024
/** Modules to load at boot, unless built in. ext4 needs crc32c at mount time, without declaring the dependency. */
const BOOT_MODULES = [
  'virtio_pci',
  'virtio_blk',
  'virtio_net',
  'virtiofs',
  'overlay',
  'crc32c_generic',
  'ext4',
]

export const BOOT_FILES = { kernel: 'kernel', initrd: 'initrd', index: 'module-index' } as const

/**
 * Writes a guest's kernel and initramfs; `init` is the path of mesh-init. Returns a digest of the kernel, its drivers
 * and its module list. Throws BadKernelError.
 */
export async function writeBootFiles(
  directory: string,
  {
    root,
    files,
    init,
  }: { readonly root: string; readonly files: KernelFiles; readonly init: string },
  signal: AbortSignal,
): Promise<Digest> {
  const image = join(root, files.image)
  const { size } = await stat(image)
  if (size > KERNEL_BYTES_MAX)
    throw new BadKernelError(
      `/${files.image} has ${formatSize(size)}, the limit is ${formatSize(KERNEL_BYTES_MAX)}`,
    )
  const kernel = await readFile(image)
  const place = join(root, files.modules ?? '')
  const modules = files.modules === undefined ? new Map() : await readModules(place, signal)
  const drivers: Buffer[] = []
  let roomBytes = BOOT_MODULE_BYTES_MAX
  for (const { path } of loadOrder(modules, BOOT_MODULES, BOOT_MODULES_MAX)) {
    const bytes = await readDecompressedFile(place, path, roomBytes)
    if (bytes !== undefined) drivers.push(bytes)
    roomBytes -= bytes?.byteLength ?? 0
  }
  const initrd = cpioOf([
    fileEntry('init', await readFile(init), CPIO_FILE_MODES.program),
    { path: 'modules', mode: CPIO_FILE_MODES.directory, sizeBytes: 0, content: [] },
    ...drivers.map((bytes, at) => fileEntry(`modules/${at}.ko`, bytes)),
  ])
  const index = Buffer.from(moduleIndex(modules))
  await writeReadable(join(directory, BOOT_FILES.kernel), kernel)
  await writeReadable(join(directory, BOOT_FILES.initrd), await buffer(initrd))
  await writeReadable(join(directory, BOOT_FILES.index), index)
  const hasher = new Hasher()
  for (const bytes of [kernel, ...drivers, index]) hasher.update(bytes)
  return hasher.digest()
}

/** Writes a world-readable file regardless of the umask, because QEMU runs as another user. */
async function writeReadable(path: string, bytes: Uint8Array | string): Promise<void> {
  await writeFile(path, bytes, { flag: 'wx' })
  await chmod(path, 0o644)
}
