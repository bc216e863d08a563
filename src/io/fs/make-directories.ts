/** `mkdir -p`. Node's recursive mkdir loops forever where the kernel always returns ENOENT, as in /proc. */
import { mkdir, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { hasCode } from '../../base/errors.ts'

/** Creates a directory and any missing parents with `mode`. Existing directories are unchanged. */
export async function makeDirectories(path: string, mode = 0o777): Promise<void> {
  try {
    await mkdir(path, { mode })
  } catch (error) {
    if (hasCode(error, 'EEXIST') && (await stat(path)).isDirectory()) return
    const parent = dirname(path)
    if (!hasCode(error, 'ENOENT') || parent === path) throw error
    await makeDirectories(parent, mode)
    // Retry only once. Another process may have created the directory meanwhile.
    await mkdir(path, { mode }).catch(async (again: unknown) => {
      if (!hasCode(again, 'EEXIST') || !(await stat(path)).isDirectory()) throw again
    })
  }
}
