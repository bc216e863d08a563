/** Lets the resident process of a checkout notice that its code is outdated. */
import { readdirSync, watch } from 'node:fs'
import { join } from 'node:path'

/** Calls `onChange` when a source file changes. Returns false if watching fails, as at the inotify limit. */
export function watchSources(directory: string, onChange: () => void): boolean {
  try {
    watch(directory, { persistent: false }, onChange).on('error', onChange)
    return readdirSync(directory, { withFileTypes: true }).every(
      (entry) => !entry.isDirectory() || watchSources(join(directory, entry.name), onChange),
    )
  } catch {
    return false
  }
}
