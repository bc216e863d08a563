/** Describes the machine's CPU and disk, for display and for choosing nodes. */
import { readFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { dirname, join } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { diskSpace, type DiskSpace } from '../../io/fs/disk-space.ts'
import { oneLine, probedProperty, type MachineProperty } from './machine-property.ts'

const MODEL_CHARS_MAX = 128
/** Maximum number of CPU flags. A current CPU has about 150. */
const FLAGS_MAX = 512

export interface CpuDescription {
  readonly model: MachineProperty<string>
  readonly flags: MachineProperty<readonly string[]>
}

export function readCpuDescription(root = '/'): CpuDescription {
  const text = ifAccessible(() => readFileSync(join(root, 'proc/cpuinfo'), 'utf8'))
  const wordsOf = (key: string): string | undefined =>
    new RegExp(`^(?:${key})\\s*:\\s*(.*)$`, 'm').exec(text ?? '')?.[1]
  const model = wordsOf('model name|cpu model|Processor') ?? (root === '/' ? cpus()[0]?.model : '')
  const flags = wordsOf('flags|Features|isa') ?? ''
  return {
    model: probedProperty(oneLine(model ?? '', MODEL_CHARS_MAX), '/proc/cpuinfo'),
    flags: probedProperty(
      flags
        .split(/\s+/)
        .filter((flag) => flag !== '')
        .slice(0, FLAGS_MAX),
      '/proc/cpuinfo',
    ),
  }
}

/** Returns the disk space of the file system of `directory`, which need not exist yet. */
export async function probeDiskSpace(directory: string): Promise<MachineProperty<DiskSpace>> {
  for (let path = directory; ; path = dirname(path)) {
    try {
      const { totalBytes, freeBytes } = await diskSpace(path)
      return probedProperty({ totalBytes, freeBytes }, `statfs ${path}`)
    } catch (error) {
      if (!hasCode(error, 'ENOENT') || path === dirname(path)) throw error
    }
  }
}
