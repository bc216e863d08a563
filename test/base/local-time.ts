/** Local time in a named time zone. */
import type { LocalTimeConverter, Weekday } from '../../src/base/week-hours.ts'

export const localTimeIn =
  (timeZone: string): LocalTimeConverter =>
  (wallMs) => {
    const { dayOfWeek, hour, minute } = Temporal.Instant.fromEpochMilliseconds(
      Math.floor(wallMs),
    ).toZonedDateTimeISO(timeZone)
    const days: readonly Weekday[] = [0, 1, 2, 3, 4, 5, 6]
    return { day: days[dayOfWeek - 1] ?? 0, minute: hour * 60 + minute }
  }
