/** The file in which a build reads how many jobs it should run: a decimal number and a line feed. */
import { chmodSync, mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

/** Its name in the directory where a build is told things. */
export const JOBS_NAME = 'jobs'

/** By rename, so that nobody ever reads half a number; a directory that is made here has no readers yet. */
export function writeJobsFile(directory: string, jobs: number): void {
  const path = join(directory, JOBS_NAME)
  const isNew = mkdirSync(directory, { recursive: true }) !== undefined
  if (isNew) chmodSync(directory, 0o755)
  const next = isNew ? path : join(directory, `.${JOBS_NAME}`)
  writeFileSync(next, `${jobs}\n`)
  chmodSync(next, 0o644) // the umask may have removed bits
  if (!isNew) renameSync(next, path)
}
