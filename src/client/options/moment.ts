/** Reads and prints points in time in the time zone of this machine. Used by every --since and --until. */
import { MeshError } from '../../base/errors.ts'
import { parseDuration } from '../../base/units.ts'
import { formatTimeOfDay, parseTimeOfDay } from '../../base/week-hours.ts'
import type { Arguments } from '../invocation/command.ts'

export type TimeDirection = 'past' | 'future'

/** Tolerated clock skew: a past time taken from another machine may be this far ahead of the local clock. */
const CLOCKS_APART_MS = 5 * 60_000

type Read = { readonly atWallMs: number } | { readonly problem: string }

const DATE =
  /^(?:(\d{4})[-/](\d{1,2})[-/](\d{1,2})|(\d{1,2})\.(\d{1,2})\.(\d{4}))(?:$|(?:[T ]|, )(?=\d))/i
const TIME = /^(\d{1,2}):(\d{2})(?::(\d{2})(?:\.(\d{1,3})\d*)?)?(?: ?(Z|UTC|[+-]\d{2}:?\d{2}))?$/i

const EXPECTED: Readonly<Record<TimeDirection, string>> = {
  past: 'expected a time ago such as 7d, or a moment such as 14:00, 2026-12-01 or "2026-12-01 14:00"',
  future:
    'expected how long, such as 90m, or a moment such as 18:00, 2026-12-01 or "2026-12-01 18:00"',
}

/** Parses a time or duration. A bare time of day means its nearest occurrence on `side`; a bare date means midnight. */
export function parsePointInTime(text: string, nowWallMs: number, side: TimeDirection): Read {
  const words = text.trim().replaceAll(/\s+/g, ' ')
  const direction = side === 'past' ? -1 : 1
  if (/^\d+$/.test(words))
    return { problem: `${words} what? Say ${words}m, ${words}h or ${words}d` }
  const durationMs = parseDuration(words)
  if (durationMs !== undefined) return { atWallMs: Math.max(0, nowWallMs + direction * durationMs) }
  const slashes = /^(\d{1,2})[/-](\d{1,2})[/-](\d{4})/.exec(words)
  if (slashes !== null) {
    const [, first = '', second = '', year] = slashes
    const forms = [`${year}-${two(second)}-${two(first)}`, `${year}-${two(first)}-${two(second)}`]
    return { problem: `which one is the day? Say ${forms.join(' or ')}` }
  }
  const date = DATE.exec(words)
  const [head = '', year, month, day, dayFirst, monthSecond, yearLast] = date ?? []
  const rest = words.slice(head.length)
  const time = rest === '' && date !== null ? undefined : TIME.exec(withoutHalfDay(rest))
  if (time === null) return { problem: EXPECTED[side] }
  const [, hours = '0', minutes = '0', seconds = '0', fraction = '0', zone] = time ?? []
  if (Number(hours) > 23 || Number(minutes) > 59 || Number(seconds) > 59)
    return { problem: `there is no time ${rest}` }
  const clock = [
    Number(hours),
    Number(minutes),
    Number(seconds),
    Number(fraction.padEnd(3, '0')),
  ] as const
  if (date === null) {
    if (zone !== undefined) return { problem: `${EXPECTED[side]}; a time zone goes with a date` }
    const today = new Date(nowWallMs).setHours(...clock)
    const isThere = side === 'past' ? today <= nowWallMs : today > nowWallMs
    const other = new Date(nowWallMs)
    other.setDate(other.getDate() + direction)
    return { atWallMs: isThere ? today : other.setHours(...clock) }
  }
  const days = [year ?? yearLast, month ?? monthSecond, day ?? dayFirst].map(Number)
  const [y = 0, m = 0, d = 0] = days
  const noon = new Date(Date.UTC(y, m - 1, d, 12))
  if (noon.getUTCMonth() !== m - 1 || noon.getUTCDate() !== d)
    return { problem: `there is no day ${y}-${two(m)}-${two(d)}` }
  const atWallMs =
    zone === undefined
      ? new Date(y, m - 1, d, ...clock).getTime()
      : Date.UTC(y, m - 1, d, ...clock) - offsetMs(zone)
  return onSide(atWallMs, nowWallMs, side)
}

/** Converts 12-hour times (`6pm` to `18:00`) and leaves other text unchanged. */
function withoutHalfDay(text: string): string {
  const minute = /[ap]m$/i.test(text) ? parseTimeOfDay(text) : undefined
  return minute === undefined ? text : formatTimeOfDay(minute)
}

function onSide(atWallMs: number, nowWallMs: number, side: TimeDirection): Read {
  if (side === 'past' && atWallMs > nowWallMs + CLOCKS_APART_MS)
    return { problem: `${dateTime(atWallMs)} is still to come` }
  if (side === 'future' && atWallMs <= nowWallMs)
    return { problem: `${dateTime(atWallMs)} is over` }
  return { atWallMs: side === 'past' ? Math.max(0, Math.min(atWallMs, nowWallMs)) : atWallMs }
}

/** The offset of a zone such as `+01:00`; 0 for `Z`. */
function offsetMs(zone: string): number {
  const [, sign, hours, minutes] = /^([+-])(\d{2}):?(\d{2})$/.exec(zone) ?? []
  return (sign === '-' ? -1 : 1) * (Number(hours ?? 0) * 60 + Number(minutes ?? 0)) * 60_000
}

/** Parses option `--name` as a time in ms since the epoch. Throws MESH0002. */
export function parseTimeOption(
  args: Arguments,
  name: string,
  { nowWallMs, side }: { readonly nowWallMs: number; readonly side: TimeDirection },
): number | undefined {
  const text = args.text(name)
  if (text === undefined) return undefined
  const read = parsePointInTime(text, nowWallMs, side)
  if ('atWallMs' in read) return read.atWallMs
  throw new MeshError('MESH0002', `--${name} ${JSON.stringify(text)}: ${read.problem}`)
}

const two = (value: number | string): string => String(value).padStart(2, '0')

const dateOf = (at: Date): string =>
  `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`

/** Formats a time as `14:00:05`. */
export function timeOfDay(wallMs: number): string {
  const at = new Date(wallMs)
  return [at.getHours(), at.getMinutes(), at.getSeconds()].map(two).join(':')
}

/** Formats a time as `2026-12-01 14:00`, optionally with seconds. */
export const dateTime = (wallMs: number, { hasSeconds = false } = {}): string =>
  `${dateOf(new Date(wallMs))} ${timeOfDay(wallMs).slice(0, hasSeconds ? 8 : 5)}`

/** Returns the time zone name, such as `CET`, `UTC` or `GMT+5:30`. */
export const timeZoneNameAt = (wallMs: number): string =>
  new Intl.DateTimeFormat('en-GB', { timeZoneName: 'short' })
    .formatToParts(wallMs)
    .find(({ type }) => type === 'timeZoneName')?.value ?? ''

/** Formats a time as `18:00 CET`, with the date unless it is today. */
export function formatPointInTime(wallMs: number, nowWallMs: number): string {
  const text = dateTime(wallMs)
  const isToday = dateOf(new Date(wallMs)) === dateOf(new Date(nowWallMs))
  return `${isToday ? text.slice(-5) : text} ${timeZoneNameAt(wallMs)}`
}
