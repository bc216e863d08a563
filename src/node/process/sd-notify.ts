/**
 * Sends readiness, status and watchdog notifications to systemd; see sd_notify(3).
 *
 * Uses systemd-notify(1), since Node cannot send datagrams to a Unix socket. Does nothing without NOTIFY_SOCKET.
 * Failures are logged once and otherwise ignored.
 */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import type { Logger } from 'pino'
import type { Clock, Timer } from '../../base/clock.ts'
import type { Env } from '../config/config-io.ts'

const NOTIFY_MS_MAX = 10_000
/** Delay before a failed watchdog ping is retried. */
const PING_AGAIN_MS = 1000
/** Interval at which a starting daemon extends systemd's start timeout by `START_MORE_MS`. */
const START_SIGN_MS = 10_000
const START_MORE_MS = 120_000

export interface ServiceManager {
  /** Keeps extending the start timeout until `ready` is called, since a large store on a slow disk opens slowly. */
  starting(): void
  ready(status: string): Promise<void>
  status(text: string): Promise<void>
  /** Reports that the daemon is stopping, and extends the unit's stop timeout to `msMax`. */
  stopping(msMax: number): Promise<void>
  /** Pings the watchdog, if there is one, for as long as `isAlive` returns true. */
  startWatchdog(isAlive: () => Promise<boolean>): void
  stop(): void
}

export function createServiceManager(
  deps: { readonly log: Logger; readonly clock: Clock },
  options: { readonly env: Env; readonly pid: number },
): ServiceManager {
  const { log, clock } = deps
  const { env, pid } = options
  const socket = env['NOTIFY_SOCKET']
  const run = promisify(execFile)
  let hasFailed = false
  let last = Promise.resolve(true)
  let timer: Timer | undefined
  let isStopped = false

  /** Sends one notification, and returns whether systemd accepted it. */
  const send = async (assignments: readonly string[]): Promise<boolean> => {
    try {
      await run('systemd-notify', [`--pid=${pid}`, ...assignments], {
        env: { NOTIFY_SOCKET: socket, PATH: env['PATH'] },
        timeout: NOTIFY_MS_MAX,
      })
      return true
    } catch (error) {
      if (!hasFailed) log.warn({ err: error }, 'the service manager could not be notified')
      hasFailed = true
      return false
    }
  }
  /** Sends notifications one at a time, so that they arrive in order. */
  const notify = (...assignments: readonly string[]): Promise<boolean> => {
    if (!socket) return Promise.resolve(true)
    last = last.then(() => send(assignments))
    return last
  }

  /** Pings the watchdog if the daemon is alive. Returns false if the ping failed and should be retried early. */
  const ping = async (isAlive: () => Promise<boolean>): Promise<boolean> => {
    try {
      return !(await isAlive()) || (await notify('WATCHDOG=1'))
    } catch (error) {
      log.warn({ err: error }, 'the daemon did not answer itself')
      return true
    }
  }
  const sayStarting = (): void => {
    timer = clock.setTimer(START_SIGN_MS, () => {
      void notify(moreTime(START_MORE_MS))
      sayStarting()
    })
  }
  const watch = (delayMs: number, everyMs: number, isAlive: () => Promise<boolean>): void => {
    if (isStopped) return
    timer = clock.setTimer(delayMs, () => {
      void ping(isAlive).then((isFine) =>
        watch(isFine ? everyMs : Math.min(everyMs, PING_AGAIN_MS), everyMs, isAlive),
      )
    })
  }

  return {
    starting() {
      if (socket) sayStarting()
    },
    async ready(status) {
      timer?.cancel()
      await notify('READY=1', statusLine(status))
    },
    async status(text) {
      await notify(statusLine(text))
    },
    async stopping(msMax) {
      await notify('STOPPING=1', moreTime(msMax))
    },
    startWatchdog(isAlive) {
      const everyMs = watchdogMs(env, pid)
      if (socket && everyMs !== undefined) watch(everyMs, everyMs, isAlive)
    },
    stop() {
      isStopped = true
      timer?.cancel()
    },
  }
}

const moreTime = (ms: number): string => `EXTEND_TIMEOUT_USEC=${ms * 1000}`
const statusLine = (text: string): string => `STATUS=${text.replaceAll('\n', ' ')}`

/**
 * The interval of messages to the watchdog: a quarter of the watchdog's limit. Each message starts a process, which may
 * fail on a machine that is full of builds, and one lost message must not end the daemon. Undefined when no watchdog
 * waits for this process.
 */
function watchdogMs(env: Env, pid: number): number | undefined {
  const usec = Number(env['WATCHDOG_USEC'] ?? '')
  const isOurs = [undefined, String(pid)].includes(env['WATCHDOG_PID'])
  return isOurs && Number.isSafeInteger(usec) && usec > 0 ? Math.floor(usec / 4000) : undefined
}
