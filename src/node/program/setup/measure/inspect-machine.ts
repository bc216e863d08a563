/** Probes this machine for the setup proposals, without changing anything. */
import { realpath, stat } from 'node:fs/promises'
import { cpus as processorsOf } from 'node:os'
import { dirname, resolve } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../../../base/errors.ts'
import type { SandboxChoice } from '../../../../worker/executor/executor.ts'
import { probeCpuCount, probeMemoryBytes } from '../../../../worker/probe/limits.ts'
import { probeSystems } from '../../../../worker/probe/systems.ts'
import { findVmPrerequisites } from '../../../../worker/probe/vm-prerequisites.ts'
import { diskSpace } from '../../../../io/fs/disk-space.ts'
import type { Disk, SetupMachine } from '../machine.ts'
import { findWorkstationSigns } from './workstation-signs.ts'

/** Collects the machine's properties. `directory` is the data directory, which need not exist. */
export async function inspectMachine(
  directory: string,
  options: {
    readonly sandbox: SandboxChoice
    readonly home: string
    /** Path under which the host's state is read; `/` except in a container. */
    readonly machineRoot: string
  },
): Promise<SetupMachine> {
  const [cpus, memory] = [probeCpuCount(), probeMemoryBytes()]
  const [{ signs, hasBattery }, systems, disk, [vmPrerequisites]] = await Promise.all([
    findWorkstationSigns(options.machineRoot),
    probeSystems(),
    inspectDisk(directory, options),
    findVmPrerequisites([]),
  ])
  const total = processorsOf().length
  const isLimited = (how: string): boolean => how.startsWith('/')
  return {
    cpus: cpus.value,
    ...(cpus.value < total
      ? { cpuLimit: `of ${total}, ${isLimited(cpus.how) ? `as ${cpus.how} says` : cpus.how}` }
      : {}),
    memoryBytes: memory.value,
    ...(isLimited(memory.how) ? { memoryLimit: `as ${memory.how} says` } : {}),
    disk,
    walls: { method: options.sandbox.method, reasons: options.sandbox.reasons },
    vmLack: vmPrerequisites?.lack,
    ownerSigns: signs,
    hasBattery,
    systems: systems.map(({ system }) => system),
  }
}

export async function inspectDisk(
  directory: string,
  { home }: { readonly home: string },
): Promise<Disk> {
  const place = await nearestDirectory(directory)
  const { totalBytes, freeBytes } = await diskSpace(place)
  const { dev } = await stat(place)
  const others = await Promise.all(['/', home, '/tmp', '/usr', '/var'].map(deviceOf))
  return {
    directory,
    totalBytes,
    freeBytes,
    isOwn: !others.includes(dev),
  }
}

/** Returns the directory or its nearest existing ancestor. Throws MESH0104 if that is inaccessible or not a directory. */
export async function nearestDirectory(directory: string): Promise<string> {
  let path = resolve(directory)
  for (;;) {
    try {
      const real = await realpath(path)
      if ((await stat(real)).isDirectory()) return real
      throw new MeshError('MESH0104', `${path} is no directory`, { where: directory })
    } catch (error) {
      if (error instanceof MeshError) throw error
      if (!hasCode(error, 'ENOENT', 'ENOTDIR'))
        throw new MeshError('MESH0104', `nothing can be made there: ${messageOf(error)}`, {
          where: directory,
          cause: error,
        })
    }
    path = dirname(path)
  }
}

async function deviceOf(path: string): Promise<number | undefined> {
  try {
    return (await stat(path)).dev
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'EACCES')) return undefined
    throw error
  }
}
