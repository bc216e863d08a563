/** Backups of data directories. */
import { execFileSync } from 'node:child_process'

/** Copies with `cp -a`, because `fs.cp` does not preserve directory modes. */
export function copyDirectory(from: string, to: string): void {
  execFileSync('cp', ['-a', from, to])
}
