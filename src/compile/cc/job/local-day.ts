/**
 * The day that a compiler on this machine gives `__DATE__`.
 *
 * The C library reads the contents of /etc/localtime, but Node goes by the name of the link's target. They disagree in
 * a container that has the host's file mounted there, so `date` is asked.
 */
import { spawnSync } from 'node:child_process'
import { findTool } from '../../../io/fs/tool-path.ts'

const DATE_MS_MAX = 5_000

/** Returns a text such as `Mon Jan 04 2027`. Without a working `date`, it is Node's day. */
export function localDayAt(
  wallMs: number,
  { TZ, TZDIR }: Readonly<Record<string, string | undefined>>,
): string {
  const words = ['-d', `@${Math.floor(wallMs / 1000)}`, '+%a %b %d %Y']
  const { status, stdout } = spawnSync(findTool('date') ?? 'date', words, {
    env: { TZ, TZDIR, LC_ALL: 'C' },
    encoding: 'utf8',
    timeout: DATE_MS_MAX,
  })
  return status === 0 ? stdout.trim() : new Date(wallMs).toDateString()
}
