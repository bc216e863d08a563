/** Detects an image's system and distribution label from its files. */
import { parseElf } from '../../formats/elf.ts'
import { KERNEL_BYTES_MAX, KERNEL_NAME, kernelSystemOf } from '../../formats/kernel-image.ts'
import type { ImageRootFs } from './image-root-fs.ts'

export interface DetectedImageInfo {
  /** Systems of the programs in the image, that of its shell first; empty where no program was found. */
  readonly systems: readonly string[]
  readonly label: string
}

/** Programs to look for; most images have a shell. */
const PROGRAMS = [
  '/bin/sh',
  '/usr/bin/sh',
  '/usr/bin/env',
  '/bin/busybox',
  '/usr/bin/make',
  '/usr/bin/gcc',
  '/lib64/ld-linux-x86-64.so.2',
  '/lib/ld-linux-aarch64.so.1',
]
const PROGRAM_BYTES_MAX = 64 * 1024 * 1024
const RELEASE_FILES = ['/etc/os-release', '/usr/lib/os-release']
const RELEASE_BYTES_MAX = 64 * 1024
const LABEL_MAX = 64

export async function detectImageInfo(rootFs: ImageRootFs): Promise<DetectedImageInfo> {
  return { systems: await systemsOf(rootFs), label: await labelOf(rootFs) }
}

async function systemsOf(rootFs: ImageRootFs): Promise<readonly string[]> {
  const systems = new Set<string>()
  for (const path of PROGRAMS) {
    const bytes = await rootFs.read(path, PROGRAM_BYTES_MAX)
    const system = bytes === undefined ? undefined : parseElf(bytes)?.system
    if (system !== undefined) systems.add(system)
  }
  return systems.size > 0 ? [...systems] : await kernelSystems(rootFs)
}

/** Detects the systems from the image's kernels, since an image for `needs.kernel` may have no programs. */
async function kernelSystems(rootFs: ImageRootFs): Promise<readonly string[]> {
  const name = (await rootFs.list('/boot')).findLast((one) => KERNEL_NAME.test(one))
  const bytes =
    name === undefined ? undefined : await rootFs.read(`/boot/${name}`, KERNEL_BYTES_MAX)
  const system = bytes && kernelSystemOf(bytes)
  return system === undefined ? [] : [system]
}

async function labelOf(rootFs: ImageRootFs): Promise<string> {
  for (const path of RELEASE_FILES) {
    const bytes = await rootFs.read(path, RELEASE_BYTES_MAX)
    if (bytes === undefined) continue
    const values = valuesOf(Buffer.from(bytes).toString('utf8'))
    const name = [
      values.get('ID') ?? 'linux',
      values.get('VERSION_ID') ?? values.get('VERSION_CODENAME') ?? '',
    ]
      .filter((segment) => segment !== '')
      .join('-')
    // Strip control characters, since the label is shown in tables.
    return name
      .replaceAll(/\p{Cc}/gu, '')
      .slice(0, LABEL_MAX)
      .toWellFormed()
  }
  return ''
}

/** Parses os-release(5): shell assignments, quoted or not. */
function valuesOf(text: string): ReadonlyMap<string, string> {
  const values = new Map<string, string>()
  for (const line of text.split('\n')) {
    const [, name, quoted, single, plain] =
      /^([A-Z_][A-Z0-9_]*)=(?:"([^"]*)"|'([^']*)'|(\S*))\s*$/.exec(line) ?? []
    if (name !== undefined) values.set(name, quoted ?? single ?? plain ?? '')
  }
  return values
}
