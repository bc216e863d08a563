/**
 * Detects user activity from terminal access times and from logind's idle hints for desktops. Remote logins count too,
 * since builds would also slow them down.
 */
import type { UserPresence } from '../../config/machine-load-sample.ts'
import type { MachineFiles } from './machine-files.ts'
import { sessionIdleTimes, readSessions, type LogindQuery } from './sessions.ts'

/** The kernel's last virtual console. It is never used, so its access time shows when udev touched all consoles. */
const UNUSED_CONSOLE = 'tty63'
/** udev touches all consoles within this time, at boot and on each rescan. Such accesses are not user activity. */
const TOUCHED_TOGETHER_MS = 10_000

interface Sight {
  /** Returns the user name. Lazy, since only the most recent activity is reported. */
  readonly who: () => string
  readonly where: string
  readonly idleMs: number | undefined
}

export interface UserPresenceDeps {
  readonly files: MachineFiles
  /** Queries logind. Absent in a container, where the host's logind is unreachable. */
  readonly ask?: LogindQuery | undefined
}

/** Returns the most recently active user. Appends unavailable data sources to `missing`. */
export async function readUserPresence(
  { files, ask }: UserPresenceDeps,
  nowWallMs: number,
  missing: string[],
): Promise<UserPresence> {
  const sessions = readSessions(files)
  if (sessions === undefined) missing.push('no logind: there is no /run/systemd/sessions')
  const terminals = terminalsOf(files)
  // A container has its own ptys, which say nothing about the host, so require a real console.
  const hasConsole = terminals.some((name) => name.startsWith('tty'))
  if (sessions === undefined && !hasConsole) {
    missing.push('no console: there is no /dev/tty1')
    return { kind: 'unknown' }
  }
  const users = new Map((sessions ?? []).map(({ tty, user }) => [tty, user]))
  const bySystem = files.touched(`dev/${UNUSED_CONSOLE}`)?.atWallMs ?? -Infinity
  const sights: Sight[] = []
  for (const where of new Set([...terminals, ...users.keys()])) {
    const touched = where === '' ? undefined : files.touched(`dev/${where}`)
    if (touched === undefined) continue
    if (where.startsWith('tty') && touched.atWallMs <= bySystem + TOUCHED_TOGETHER_MS) continue
    sights.push({
      who: () => users.get(where) ?? nameOf(files, touched.uid),
      where,
      idleMs: Math.max(0, nowWallMs - touched.atWallMs),
    })
  }
  const desktops = (sessions ?? []).filter(({ isGraphical }) => isGraphical)
  const idle =
    ask === undefined ? new Map<string, number>() : await sessionIdleTimes(desktops, ask, nowWallMs)
  for (const { id, user, where } of desktops) {
    const idleMs = idle.get(id)
    if (idleMs === undefined) missing.push(`cannot detect whether ${user} is idle (${where})`)
    sights.push({ who: () => user, where, idleMs })
  }
  const [last] = sights.toSorted((a, b) => (a.idleMs ?? -1) - (b.idleMs ?? -1))
  return last === undefined ? { kind: 'nobody' } : { kind: 'somebody', ...last, who: last.who() }
}

/** Lists the virtual consoles and pseudo-terminals, relative to `/dev`. */
function terminalsOf(files: MachineFiles): string[] {
  const consoles = (files.list('dev') ?? []).filter((name) => /^tty[1-9]\d?$/.test(name))
  const windows = (files.list('dev/pts') ?? []).filter((name) => /^\d+$/.test(name))
  return [...consoles, ...windows.map((name) => `pts/${name}`)]
}

/** Looks up a user name by scanning /etc/passwd, for terminals without a logind session. */
function nameOf(files: MachineFiles, uid: number): string {
  for (const line of (files.read('etc/passwd') ?? '').split('\n')) {
    const [name, , id] = line.split(':')
    if (name !== undefined && name !== '' && id === String(uid)) return name
  }
  return `user ${uid}`
}
