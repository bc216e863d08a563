/** Describes the machine's CPU and disk, for display and for choosing nodes. */
import { readFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { dirname, join } from 'node:path'
import { hasCode } from '../../base/errors.ts'
import { ifThere } from '../../io/fs/if-there.ts'
import { diskSpace, type DiskSpace } from '../../io/fs/disk-space.ts'
import { oneLine, probed, type Known } from './known.ts'

const MODEL_CHARS_MAX = 128
/** Maximum number of CPU flags. A current CPU has about 150. */
const FLAGS_MAX = 512

export interface Processor {
  readonly model: Known<string>
  readonly flags: Known<readonly string[]>
}

/** Reads the CPU's model and flags. Tests override `root`. */
export function readProcessor(root = '/'): Processor {
  const text = ifThere(() => readFileSync(join(root, 'proc/cpuinfo'), 'utf8'))
  const wordsOf = (key: string): string | undefined =>
    new RegExp(`^(?:${key})\\s*:\\s*(.*)$`, 'm').exec(text ?? '')?.[1]
  const model = wordsOf('model name|cpu model|Processor') ?? (root === '/' ? cpus()[0]?.model : '')
  const flags = wordsOf('flags|Features|isa') ?? ''
  return {
    model: probed(oneLine(model ?? '', MODEL_CHARS_MAX), '/proc/cpuinfo'),
    flags: probed(
      flags
        .split(/\s+/)
        .filter((flag) => flag !== '')
        .slice(0, FLAGS_MAX),
      '/proc/cpuinfo',
    ),
  }
}

/** Returns the disk space of the file system of `directory`, which need not exist yet. */
export async function readDisk(directory: string): Promise<Known<DiskSpace>> {
  for (let path = directory; ; path = dirname(path)) {
    try {
      return probed(await diskSpace(path), `statfs ${path}`)
    } catch (error) {
      if (!hasCode(error, 'ENOENT') || path === dirname(path)) throw error
    }
  }
}
