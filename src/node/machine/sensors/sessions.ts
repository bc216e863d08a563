/**
 * Reads login sessions from `/run/systemd/sessions`, and desktop idle times from `loginctl`. The files are private to
 * logind, but stable since 2011. A D-Bus query costs a process on each sample, so it is used only for desktops.
 */
import { execFile } from 'node:child_process'
import type { MachineFiles } from './machine-files.ts'

export interface LoginSession {
  readonly id: string
  readonly user: string
  /** The session's terminal, such as `tty2` or `pts/0`; empty if it has none. */
  readonly tty: string
  /** Whether this is an X11, Wayland or Mir session, whose input bypasses terminals. */
  readonly isGraphical: boolean
  /** Location for display, such as `wayland on seat0` or `tty2`. */
  readonly where: string
}

/** Maximum number of desktop sessions queried. */
const ASKED_MAX = 16
const ANSWER_MS = 1000
const ANSWER_BYTES_MAX = 64 * 1024

/** Matches session files but not their `ID.ref` pipes, which would block a read forever. */
export const isSessionFile = (name: string): boolean => /^[A-Za-z0-9]{1,32}$/.test(name)

/** Returns the user sessions, or undefined if there is no logind. */
export function readSessions(files: MachineFiles): LoginSession[] | undefined {
  const ids = files.list('run/systemd/sessions')
  if (ids === undefined) return undefined
  const sessions: LoginSession[] = []
  for (const id of ids.filter(isSessionFile)) {
    const text = files.read(`run/systemd/sessions/${id}`)
    if (text === undefined) continue
    const values = parseAssignments(text)
    const user = values.get('USER') ?? `user ${values.get('UID') ?? '?'}`
    // Skip greeter, lock screen and user manager sessions.
    if (values.get('CLASS') !== 'user' || values.get('STATE') === 'closing') continue
    const type = values.get('TYPE') ?? 'unspecified'
    const tty = values.get('TTY') ?? ''
    const isGraphical = type === 'x11' || type === 'wayland' || type === 'mir'
    const seat = values.get('SEAT')
    sessions.push({
      id,
      user,
      tty,
      isGraphical,
      where: isGraphical ? `${type}${seat === undefined ? '' : ` on ${seat}`}` : tty,
    })
  }
  return sessions
}

export function parseAssignments(text: string): Map<string, string> {
  const values = new Map<string, string>()
  for (const line of text.split('\n')) {
    const at = line.indexOf('=')
    if (at > 0) values.set(line.slice(0, at), line.slice(at + 1).replace(/^"(.*)"$/, '$1'))
  }
  return values
}

/** Runs `loginctl` and returns its output, or undefined on failure. */
export type LogindQuery = (args: readonly string[]) => Promise<string | undefined>

export const queryLogind: LogindQuery = (args) =>
  new Promise((resolve) => {
    execFile(
      'loginctl',
      [...args],
      {
        timeout: ANSWER_MS,
        maxBuffer: ANSWER_BYTES_MAX,
        env: { PATH: '/usr/bin:/bin', LC_ALL: 'C' },
      },
      (error, stdout) => resolve(error === null ? stdout : undefined),
    )
  })

/** Returns each session's idle time in ms, 0 if it is active. Omits sessions without an idle hint. */
export async function sessionIdleTimes(
  sessions: readonly LoginSession[],
  ask: LogindQuery,
  nowWallMs: number,
): Promise<Map<string, number>> {
  const idle = new Map<string, number>()
  if (sessions.length === 0) return idle
  const ids = sessions.slice(0, ASKED_MAX).map(({ id }) => id)
  const answer = await ask(['show-session', ...ids, '--property=Id,IdleHint,IdleSinceHint'])
  for (const paragraph of (answer ?? '').split('\n\n')) {
    const values = parseAssignments(paragraph)
    const id = values.get('Id')
    const hint = values.get('IdleHint')
    if (id === undefined || hint === undefined) continue
    const sinceWallMs = Number(values.get('IdleSinceHint') ?? Number.NaN) / 1000
    if (hint === 'no') idle.set(id, 0)
    else if (sinceWallMs > 0) idle.set(id, Math.max(0, nowWallMs - sinceWallMs))
  }
  return idle
}
