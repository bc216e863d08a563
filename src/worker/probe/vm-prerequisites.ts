/** Looks for what virtual machines need on this machine, and names the Debian package of each part that it lacks. Nothing is run. */
import { statSync } from 'node:fs'
import { release } from 'node:os'
import { join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { findTool } from '../../io/fs/tool-path.ts'
import { GUEST_SYSTEMS, type GuestSystem } from '../vm/guest-systems.ts'
import { findKernel, type KernelFiles } from '../vm/kernel-files.ts'

interface OwnKernel {
  readonly root: string
  readonly files: KernelFiles
}

export interface VmPrerequisites {
  readonly guest: GuestSystem
  readonly qemu: string | undefined
  readonly mke2fs: string | undefined
  readonly kernel: OwnKernel | undefined
  /** Describes the missing prerequisites; undefined if all are installed. */
  readonly lack: string | undefined
  /** Fingerprint of the installed VM prerequisites; changes when a package replaces one. */
  readonly stamp: string
}

/**
 * Finds the VM prerequisites for each guest system, the machine's own first. Kernels come from `kernelRoots`, or from
 * `/` if that is empty.
 */
export async function findVmPrerequisites(
  kernelRoots: readonly string[],
): Promise<VmPrerequisites[]> {
  const kernels: OwnKernel[] = []
  const problems: string[] = []
  for (const root of kernelRoots.length === 0 ? ['/'] : kernelRoots) {
    const files = await findKernel(root, release()).catch(messageOf)
    if (typeof files === 'object') kernels.push({ root, files })
    else problems.push(files ?? `there is no kernel in ${join(root, 'boot')}`)
  }
  const isOwn = ({ arch }: GuestSystem): number => Number(arch === process.arch)
  return GUEST_SYSTEMS.toSorted((a, b) => isOwn(b) - isOwn(a)).map((guest) => {
    const [qemu, mke2fs] = [findTool(guest.qemu), findTool('mke2fs')]
    const kernel = kernels.find(({ files }) => files.system === guest.system)
    const missing = [
      ...(qemu === undefined ? [[`${guest.qemu} is missing`, guest.packages.qemu]] : []),
      ...(mke2fs === undefined ? [['mke2fs is missing', 'e2fsprogs']] : []),
      // A host kernel is optional for other architectures, whose builds may supply their own.
      ...(kernel === undefined && isOwn(guest) === 1
        ? [[problems[0] ?? `there is no kernel for ${guest.system}`, guest.packages.kernel]]
        : []),
    ]
    const lack =
      missing.length === 0
        ? undefined
        : `${missing.map(([what]) => what).join(', ')}: apt install ${missing.map(([, name]) => name).join(' ')}`
    const stamp = [qemu, kernel && join(kernel.root, kernel.files.image)].map(stampOf).join()
    return { guest, qemu, mke2fs, kernel, lack, stamp: `${stamp} ${lack}` }
  })
}

function stampOf(path: string | undefined): string {
  const found = path === undefined ? undefined : statSync(path, { throwIfNoEntry: false })
  return `${path} ${found?.ino} ${found?.ctimeMs}`
}
