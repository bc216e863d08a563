/** Lets the resident process notice that its code is outdated, or that its socket is gone. */
import { readdirSync, statSync, watch } from 'node:fs'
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

/** Calls `onChange` when a file is removed, replaced or edited. Returns false if watching fails. */
export function watchFile(path: string, onChange: () => void): boolean {
  const identityOf = (): string => {
    const found = statSync(path, { throwIfNoEntry: false })
    return `${found?.ino} ${found?.mtimeMs}`
  }
  try {
    const identity = identityOf()
    const check = (): void => (identityOf() === identity ? undefined : onChange())
    watch(path, { persistent: false }, check).on('error', onChange)
    return true
  } catch {
    return false
  }
}
