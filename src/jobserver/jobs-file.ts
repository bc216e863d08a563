/** The file in which a build reads how many jobs it should run: a decimal number and a line feed. */
import { chmodSync, mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export const JOBS_FILE_NAME = 'jobs'

/** Writes the count atomically by rename, or directly if the directory is new and so has no readers. */
export function writeJobsFile(directory: string, jobs: number): void {
  const path = join(directory, JOBS_FILE_NAME)
  const isNew = mkdirSync(directory, { recursive: true }) !== undefined
  if (isNew) chmodSync(directory, 0o755)
  const next = isNew ? path : join(directory, `.${JOBS_FILE_NAME}`)
  writeFileSync(next, `${jobs}\n`)
  chmodSync(next, 0o644) // the umask may have removed bits
  if (!isNew) renameSync(next, path)
}
