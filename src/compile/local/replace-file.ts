/** Writes an output file, so that no reader sees a part of it. */
import { renameSync, rmSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { randomId } from '../../base/random.ts'
import type { Context } from '../../client/invocation/context.ts'
import { LocalOnly } from './local-only.ts'
import { because } from './local-reason.ts'

/** Throws LocalOnly. */
export function replaceFile({ random }: Context, path: string, bytes: Buffer, mode = 0o666): void {
  const draft = `${dirname(path)}/.${randomId(random, 'mesh')}`
  try {
    writeFileSync(draft, bytes, { mode })
    // Unlink the old file first, as the assembler does: renaming over it would make ext4 flush the new one to disk.
    rmSync(path, { force: true })
    renameSync(draft, path)
  } catch (error) {
    rmSync(draft, { force: true })
    // Fall back to the compiler, which can overwrite a file in a read-only directory or report the error itself.
    throw new LocalOnly(because('irreplaceable', path), { cause: error })
  }
}
