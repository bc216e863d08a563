/** Creates the root logger: JSON lines on stderr, or human-readable lines on a terminal. */
import { fstatSync } from 'node:fs'
import { Writable } from 'node:stream'
import { pino, type DestinationStream, type Logger } from 'pino'
import type { Config } from '../config/config.ts'
import type { Env } from '../config/config-io.ts'
import { withoutUrlLogins } from '../../base/credentials.ts'

const STDERR = 2
/** Maximum buffered output while stderr is not writable, e.g. on a full disk. Later lines are dropped. */
const WAITING_CHARACTERS_MAX = 64 * 1024
/** Syslog priority of each log level, for `journalctl -p`. */
const PRIORITIES = new Map([
  ['trace', 7],
  ['debug', 7],
  ['info', 6],
  ['warn', 4],
  ['error', 3],
  ['fatal', 2],
])

/** Creates a logger that writes synchronously, so that no lines are lost at exit. */
export async function createLogger(
  { level, format }: Config['log'],
  {
    env,
    destination,
  }: {
    readonly env: Env
    /** Destination of the log; defaults to stderr. */
    readonly destination?: DestinationStream
  },
): Promise<Logger> {
  const options = {
    level,
    base: null,
    hooks: { streamWrite: withoutLogins },
    timestamp: pino.stdTimeFunctions.isoTime,
    formatters: { level: (label: string) => ({ level: label }) },
  }
  if (format === 'json') return pino(options, destination ?? openStderr(env))
  // Loaded lazily, since pino-pretty doubles the logger's load time.
  const { default: pretty } = await import('pino-pretty')
  const stream = pretty({
    colorize: destination === undefined && process.stderr.isTTY && process.stderr.hasColors(),
    translateTime: 'SYS:HH:MM:ss.l',
    singleLine: true,
    sync: true,
    destination: destination ?? asStream(openStderr(env)),
  })
  return pino(options, stream)
}

/** Removes the logins of URLs from each string of a JSON record. */
const withoutLogins = (record: string): string =>
  record.includes('@') ? record.replaceAll(/"(?:[^"\\]|\\.)*"/g, withoutUrlLogins) : record

/** Opens stderr for logging. Write errors are ignored, so that the daemon keeps running. */
function openStderr(env: Env): DestinationStream {
  const stderr = pino.destination({ dest: STDERR, sync: true, maxLength: WAITING_CHARACTERS_MAX })
  stderr.on('error', () => undefined)
  return isJournal(env) ? { write: (record) => stderr.write(withPriority(record)) } : stderr
}

/** Returns whether stderr is the systemd journal, whose device and inode are in JOURNAL_STREAM. */
function isJournal(env: Env): boolean {
  const { dev, ino } = fstatSync(STDERR)
  return env['JOURNAL_STREAM'] === `${dev}:${ino}`
}

/** Prefixes each line with its sd-daemon(3) priority. In both log formats the level precedes the message. */
function withPriority(record: string): string {
  const [level = 'info'] = /\b(?:trace|debug|info|warn|error|fatal)\b/i.exec(record) ?? []
  return record.replaceAll(/^(?=.)/gm, `<${PRIORITIES.get(level.toLowerCase())}>`)
}

function asStream(destination: DestinationStream): Writable {
  return new Writable({
    decodeStrings: false,
    write(line: string, _, done) {
      destination.write(line)
      done()
    },
  })
}
