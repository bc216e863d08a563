/**
 * Parses and evaluates weekly time windows such as "mon-fri 08:00-18:00". The caller supplies the time and zone.
 *
 * Windows follow local time, including daylight saving: when the clocks change, 02:00-03:00 is skipped or lasts two
 * hours.
 */

/** Monday is 0. */
export type Weekday = 0 | 1 | 2 | 3 | 4 | 5 | 6
export const WEEKDAYS = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'] as const
export const MINUTES_PER_DAY = 24 * 60
const MINUTE_MS = 60_000
/** Two weeks, since a window may lie in the hour that daylight saving skips. */
const LOOK_AHEAD_MS = 15 * MINUTES_PER_DAY * MINUTE_MS

/** A time range that starts on each of `days`. It crosses midnight if `to` is not after `from`. */
export interface TimeWindow {
  /** Sorted, no duplicates, not empty. */
  readonly days: readonly Weekday[]
  /** Start in minutes after midnight, 0 to 1439. */
  readonly from: number
  /** End in minutes after midnight, 1 to 1440. */
  readonly to: number
}

export interface LocalTime {
  readonly day: Weekday
  /** Minutes after midnight. */
  readonly minute: number
}

/** Converts ms since the Unix epoch to local time. */
export type LocalTimeConverter = (wallMs: number) => LocalTime

/** Uses the process's time zone. `Temporal` would take UTC for a value of `TZ` such as `JST-9`. */
export function localTime(wallMs: number): LocalTime {
  const date = new Date(wallMs)
  return { day: weekdayAt(date.getDay() - 1), minute: date.getHours() * 60 + date.getMinutes() }
}

function weekdayAt(index: number): Weekday {
  const days: readonly Weekday[] = [0, 1, 2, 3, 4, 5, 6]
  return days[((index % 7) + 7) % 7] ?? 0
}

export function windowContains(
  { days, from, to }: TimeWindow,
  { day, minute }: LocalTime,
): boolean {
  if (from < to) return days.includes(day) && minute >= from && minute < to
  if (days.includes(day) && minute >= from) return true
  return days.includes(weekdayAt(day - 1)) && minute < to
}

/** Returns the index of the first window that contains `time`. */
export function windowAt(windows: readonly TimeWindow[], time: LocalTime): number | undefined {
  const at = windows.findIndex((window) => windowContains(window, time))
  return at === -1 ? undefined : at
}

/** Returns when the active window next changes, or undefined if it never does. */
export function nextWindowChangeMs(
  windows: readonly TimeWindow[],
  wallMs: number,
  localTimeOf: LocalTimeConverter,
): number | undefined {
  const current = windowAt(windows, localTimeOf(wallMs))
  const nextMinuteMs = wallMs - (wallMs % MINUTE_MS) + MINUTE_MS
  for (let atMs = nextMinuteMs; atMs < wallMs + LOOK_AHEAD_MS; atMs += MINUTE_MS)
    if (windowAt(windows, localTimeOf(atMs)) !== current) return atMs
  return undefined
}

/** Lower-cases the text and rewrites "weekdays", "weekends" and "every day" to canonical forms. */
const plainDays = (text: string): string =>
  text
    .toLowerCase()
    .replaceAll(/\bweekdays?\b/g, 'mon-fri')
    .replaceAll(/\bweekends?\b/g, 'sat,sun')
    .replaceAll(/\bevery ?day\b/g, 'daily')

/** Parses days such as "mon-fri,sun" or "weekdays"; undefined if invalid. */
export function parseDays(text: string): Weekday[] | undefined {
  const words = plainDays(text)
  if (words === 'daily') return [0, 1, 2, 3, 4, 5, 6]
  const days = new Set<Weekday>()
  for (const part of words.split(',')) {
    const [, first, last = first] =
      /^\s*([a-z]{3})(?:[a-z]*day)?(?:\s*[-–]\s*([a-z]{3})(?:[a-z]*day)?)?\s*$/.exec(part) ?? []
    const from = WEEKDAYS.findIndex((day) => day === first)
    const to = WEEKDAYS.findIndex((day) => day === last)
    if (from === -1 || to === -1) return undefined
    for (let at = from; at <= (to < from ? to + 7 : to); at++) days.add(weekdayAt(at))
  }
  return [...days].toSorted((a, b) => a - b)
}

/** Parses "09:30", "9" or "6 pm" to minutes after midnight, up to 24:00; undefined if invalid. */
export function parseTimeOfDay(text: string): number | undefined {
  const [, hours = '', minutes = '00', half] =
    /^(\d{1,2})(?::(\d{2})(?::00(?:\.0+)?)?)?(?: ?([ap])m)?$/i.exec(text) ?? []
  if (hours === '' || Number(minutes) >= 60) return undefined
  if (half !== undefined && (Number(hours) < 1 || Number(hours) > 12)) return undefined
  const hour =
    half === undefined ? Number(hours) : (Number(hours) % 12) + (/p/i.test(half) ? 12 : 0)
  const minute = hour * 60 + Number(minutes)
  return minute <= MINUTES_PER_DAY ? minute : undefined
}

const two = (value: number): string => String(value).padStart(2, '0')
export const formatTimeOfDay = (minute: number): string =>
  `${two(Math.floor(minute / 60))}:${two(minute % 60)}`

/** Parses a window such as "mon-fri 08:00-18:00", "8am-6pm weekdays", "8-18" or "sat,sun"; undefined if invalid. */
export function parseTimeWindow(written: string): TimeWindow | undefined {
  const text = plainDays(written)
    .replaceAll(/\b\d{1,2}(?::\d\d)? ?[ap]m\b/g, (time) => {
      const minute = parseTimeOfDay(time)
      return minute === undefined ? time : formatTimeOfDay(minute)
    })
    .replace(/^(\d[\d: –-]*(?: ?to ?[\d:]+)?)[ ,]+([a-z].*)$/, '$2 $1')
    .replace(/([a-z])[:,] *(?=\d)/, '$1 ')
  const [, named = '', start, end] =
    /^\s*([a-z][a-z,\s–-]*?)?(?:\s*(\d[\d:]*)\s*(?:-|–|to)\s*(\d[\d:]*))?\s*$/.exec(text) ?? []
  const days = parseDays(named === '' && start !== undefined ? 'daily' : named)
  const from = start === undefined ? 0 : parseTimeOfDay(start)
  const to = end === undefined ? MINUTES_PER_DAY : parseTimeOfDay(end)
  if (days === undefined || from === undefined || to === undefined) return undefined
  // An end time of 00:00 means 24:00 of the same day.
  const window = { days, from, to: to === 0 ? MINUTES_PER_DAY : to }
  return from === to || from === MINUTES_PER_DAY ? undefined : window
}

/** Formats a window in the canonical form that `parseTimeWindow` accepts. */
export function formatTimeWindow({ days, from, to }: TimeWindow): string {
  const [first = 0] = days
  const last = days.at(-1) ?? first
  const named =
    days.length === WEEKDAYS.length
      ? 'daily'
      : days.length > 2 && last - first === days.length - 1
        ? `${WEEKDAYS[first]}-${WEEKDAYS[last]}`
        : days.map((day) => WEEKDAYS[day]).join(',')
  return `${named} ${formatTimeOfDay(from)}-${formatTimeOfDay(to)}`
}
