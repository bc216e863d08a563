/** Searches the files of running nodes and builds. */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../src/base/errors.ts'

/** Returns the files under the directory that contain the text. */
export function filesWith(text: string, directory: string): string[] {
  try {
    return readdirSync(directory, { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map((entry) => join(entry.parentPath, entry.name))
      .filter((path) => readFileSync(path).includes(text))
  } catch (error) {
    // Start over if a file was deleted during the scan.
    if (!hasCode(error, 'ENOENT') || !existsSync(directory)) throw error
    return filesWith(text, directory)
  }
}
