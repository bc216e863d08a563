/** Backups of data directories. */
import { execFileSync } from 'node:child_process'

/** Copies as for a backup: `fs.cp` does not keep the modes of directories. */
export function copyDirectory(from: string, to: string): void {
  execFileSync('cp', ['-a', from, to])
}
