/** Writes the outputs of a moved compile into its build, as far as the build's user could. */
import { fchmodSync, ftruncateSync, unlinkSync, writeFileSync } from 'node:fs'
import { diskSpaceSync } from '../../io/fs/disk-space.ts'
import type { CompileOutput } from '../../wire/work/moved-compiles.ts'
import type { SandboxDirectory, SandboxRoot } from './sandbox-files.ts'
import { StayError } from './stay.ts'

/** With less free space beside its outputs, a compile runs on, and meets the full disk itself. */
const FREE_BYTES_MIN = 1024 * 1024

export interface ReceivedOutput extends CompileOutput {
  readonly pieces: readonly Uint8Array[]
}

/** Throws unless `writeOutputs` can be expected to work. Changes nothing. */
export function checkOutputs(root: SandboxRoot, outputs: readonly ReceivedOutput[]): void {
  using walk = root.walk()
  const sizeBytes = outputs.flatMap(({ pieces }) => pieces).reduce((sum, it) => sum + it.length, 0)
  for (const { path } of outputs) {
    const [directory, name] = walk.parentOf(path)
    const { freeBytes } = diskSpaceSync(directory.self)
    if (!directory.isWritable || freeBytes < sizeBytes + FREE_BYTES_MIN)
      throw new StayError('unsupported', `there is no room or no right to write ${path}`)
    hasOwnFile(directory, name)
  }
}

export function writeOutputs(root: SandboxRoot, outputs: readonly ReceivedOutput[]): void {
  using walk = root.walk()
  for (const { path, change, mode, pieces } of outputs) {
    const [directory, name] = walk.parentOf(path)
    // A driver that is told to stop deletes the outputs that it has begun.
    const exists = hasOwnFile(directory, name)
    const isKept = exists && change === 'rewritten'
    if (exists && !isKept) {
      if (!directory.isWritable) throw new StayError('unsupported', `${path} cannot be removed`)
      unlinkSync(directory.at(name))
    }
    if (change === 'removed') continue
    using file = isKept ? directory.open(name, 'write') : directory.create(name, mode)
    if (isKept) {
      fchmodSync(file.fd, mode)
      ftruncateSync(file.fd)
    }
    for (const piece of pieces) writeFileSync(file.fd, piece)
  }
}

/** Returns false if nothing is there. Throws for anything but a file that the build may write. */
function hasOwnFile(directory: SandboxDirectory, name: string): boolean {
  if (directory.lstat(name) === undefined) return false
  using _ = directory.open(name, 'write')
  return true
}
