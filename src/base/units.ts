/** Parses and formats human-readable sizes and durations: "8 GiB", "4g", "1h30m", "10 min". */

const SIZE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'] as const
const SIZE = /^\s*(\d{1,15}(?:\.\d{1,3})?)\s*([kmgt]?)(?:i?b?|bytes?)\s*$/i
const SIZE_POWERS = ['', 'k', 'm', 'g', 't']
/** Smallest size accepted without a unit. A smaller number probably means that the unit was forgotten. */
const BARE_BYTES_MIN = 1024 ** 2
const DURATION_TERM = /\s*(\d{1,9}(?:\.\d{1,3})?)\s*([a-z]*)\s*/iy
const SECOND_MS = 1000
const MINUTE_MS = 60 * SECOND_MS
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS
/** Each unit's length in ms and its accepted spellings. */
const DURATION_UNITS: readonly (readonly [number, RegExp])[] = [
  [1, /^(?:ms|msecs?|milliseconds?)$/i],
  [SECOND_MS, /^(?:s|secs?|seconds?)$/i],
  // A bare upper-case M is rejected, since other tools read it as months.
  [MINUTE_MS, /^(?:m|[Mm][Ii][Nn](?:s|utes?)?)$/],
  [HOUR_MS, /^(?:h|hrs?|hours?)$/i],
  [DAY_MS, /^(?:d|days?)$/i],
  [7 * DAY_MS, /^(?:w|weeks?)$/i],
]

/**
 * Parses a size such as "8 GiB", "512M" or "4gb" to bytes; undefined if invalid. All units are powers of 1024, as in
 * docker, systemd and make.
 */
export function parseSize(text: string): number | undefined {
  const [, number, prefix = ''] = SIZE.exec(text) ?? []
  if (number === undefined) return undefined
  const bytes = Math.round(Number(number) * 1024 ** SIZE_POWERS.indexOf(prefix.toLowerCase()))
  const isBare = /\d\s*$/.test(text)
  if (isBare && (bytes < BARE_BYTES_MIN || number.includes('.'))) return undefined
  return Number.isSafeInteger(bytes) ? bytes : undefined
}

/** Parses a duration such as "90s", "1h30m", "10 min" or "2 days" to ms; undefined if invalid. */
export function parseDuration(text: string): number | undefined {
  let total = 0
  let end = 0
  let beforeMs = 0
  while (end < text.length) {
    DURATION_TERM.lastIndex = end
    const match = DURATION_TERM.exec(text)
    if (match === null) return undefined
    const [term, number, name = ''] = match
    const isLast = end + term.length === text.length
    // "1h30" is an hour and a half.
    const unitMs =
      name === '' && isLast && beforeMs === HOUR_MS
        ? MINUTE_MS
        : DURATION_UNITS.find(([, names]) => names.test(name))?.[0]
    if (unitMs === undefined) return undefined
    beforeMs = unitMs
    total += Number(number) * unitMs
    end += term.length
  }
  const rounded = Math.round(total)
  return end > 0 && Number.isSafeInteger(rounded) ? rounded : undefined
}

/** Formats a size with one decimal below 100 and none above: "512 B", "12.4 GiB", "340 MiB". */
export function formatSize(bytes: number): string {
  let value = bytes
  let unit = 0
  // 1023.5 would be shown as 1024.
  while (value >= 1023.5 && unit < SIZE_UNITS.length - 1) {
    value /= 1024
    unit++
  }
  return `${Number(value.toFixed(value >= 100 ? 0 : 1))} ${SIZE_UNITS[unit]}`
}

/** Formats a size without rounding, so that it parses back exactly: "1500 MiB". */
export function formatExactSize(bytes: number): string {
  let value = bytes
  let unit = 0
  while (value >= 1024 && value % 1024 === 0 && unit < SIZE_UNITS.length - 1) {
    value /= 1024
    unit++
  }
  return `${value} ${SIZE_UNITS[unit]}`
}

/** Formats a duration: "0.4s", "12s", "1m02s", "3h05m", "2d04h". */
export function formatDuration(ms: number): string {
  const clamped = Math.max(0, ms)
  if (clamped < 950) return clamped === 0 ? '0s' : `${Math.max(0.1, clamped / 1000).toFixed(1)}s`
  const seconds = Math.round(clamped / 1000)
  if (seconds < 60) return `${seconds}s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m${two(seconds % 60)}s`
  const minutes = Math.floor(seconds / 60)
  if (minutes < 24 * 60) return `${Math.floor(minutes / 60)}h${two(minutes % 60)}m`
  const hours = Math.floor(minutes / 60)
  return `${Math.floor(hours / 24)}d${two(hours % 24)}h`
}

/** Formats a configured time limit, omitting zero parts: "5m", "24h", "1h30m", "7d". */
export function formatTimeLimit(ms: number): string {
  const hours = Math.round(ms / MINUTE_MS) / 60
  if (Number.isInteger(hours) && hours >= 1 && hours <= 48) return `${hours}h`
  return formatDuration(ms).replace(/(?<=[dhm])00[hms]$/, '')
}

const two = (value: number): string => String(value).padStart(2, '0')

/** Formats a count with its noun: "1 job", "3 jobs". */
export const plural = (count: number, noun: string): string =>
  `${count} ${noun}${count === 1 ? '' : 's'}`

/** Default number of names shown before "and N more". */
const LISTED_MAX = 3

export function formatTruncatedList(names: readonly string[], max = LISTED_MAX): string {
  return names.length <= max
    ? names.join(', ')
    : `${names.slice(0, max).join(', ')} and ${names.length - max} more`
}
