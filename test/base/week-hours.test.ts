/** Weekly time windows in local time, across midnight and daylight saving changes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  windowContains,
  formatTimeWindow,
  localTime,
  nextWindowChangeMs,
  parseTimeWindow,
  windowAt,
  type TimeWindow,
} from '../../src/base/week-hours.ts'
import { localTimeIn } from './local-time.ts'

const OFFICE: TimeWindow = { days: [0, 1, 2, 3, 4], from: 540, to: 1080 }
const NIGHT: TimeWindow = { days: [4], from: 1320, to: 360 }
const berlin = localTimeIn('Europe/Berlin')
const at = (iso: string): number => Date.parse(iso)

test('windows: a window includes its start minute and excludes its end minute', () => {
  assert.equal(windowContains(OFFICE, { day: 0, minute: 539 }), false)
  assert.equal(windowContains(OFFICE, { day: 0, minute: 540 }), true)
  assert.equal(windowContains(OFFICE, { day: 4, minute: 1079 }), true)
  assert.equal(windowContains(OFFICE, { day: 4, minute: 1080 }), false)
  assert.equal(windowContains(OFFICE, { day: 5, minute: 600 }), false)
})

test('windows: an overnight window starts on its listed day and ends on the next', () => {
  assert.equal(windowContains(NIGHT, { day: 4, minute: 1320 }), true)
  assert.equal(windowContains(NIGHT, { day: 5, minute: 359 }), true)
  assert.equal(windowContains(NIGHT, { day: 5, minute: 360 }), false)
  assert.equal(windowContains(NIGHT, { day: 4, minute: 100 }), false)
  assert.equal(
    windowContains({ ...NIGHT, days: [6] }, { day: 0, minute: 0 }),
    true,
    'sunday to monday',
  )
})

test('windows: local time follows the time zone in summer and winter', () => {
  assert.deepEqual(berlin(at('2026-01-05T08:00:00Z')), { day: 0, minute: 540 })
  assert.deepEqual(berlin(at('2026-07-06T07:00:00Z')), { day: 0, minute: 540 })
  assert.deepEqual(berlin(at('2026-01-05T23:00:00Z')), { day: 1, minute: 0 })
})

test('windows: window boundaries follow daylight saving time', () => {
  // The clock goes from 02:00 to 03:00 on 29 March 2026, and back on 25 October.
  for (const [now, end] of [
    ['2026-03-27T16:00:00Z', '2026-03-27T17:00:00Z'],
    ['2026-03-30T08:00:00Z', '2026-03-30T16:00:00Z'],
    ['2026-10-26T09:00:00Z', '2026-10-26T17:00:00Z'],
  ] as const)
    assert.equal(nextWindowChangeMs([OFFICE], at(now), berlin), at(end), now)
  // From Friday evening to Monday morning, with the change in between.
  assert.equal(
    nextWindowChangeMs([OFFICE], at('2026-03-27T18:00:00Z'), berlin),
    at('2026-03-30T07:00:00Z'),
  )
  assert.equal(
    nextWindowChangeMs([OFFICE], at('2026-10-23T18:00:00Z'), berlin),
    at('2026-10-26T08:00:00Z'),
  )
})

test('windows: a window in the skipped DST hour never applies, and lasts two hours in the repeated one', () => {
  const early: TimeWindow = { days: [6], from: 120, to: 180 }
  const minutesIn = (day: string): number => {
    let held = 0
    for (let minute = 0; minute < 24 * 60; minute += 1)
      if (windowContains(early, berlin(at(`${day}T00:00:00Z`) + minute * 60_000))) held += 1
    return held
  }
  assert.equal(minutesIn('2026-03-29'), 0)
  assert.equal(minutesIn('2026-10-25'), 120)
  assert.equal(minutesIn('2026-11-01'), 60)
  const endOf = (now: string, window: TimeWindow) => nextWindowChangeMs([window], at(now), berlin)
  assert.equal(endOf('2026-03-22T12:00:00Z', early), at('2026-04-05T00:00:00Z'))
  // The clock jumps over 02:30, and into the window again when it goes back.
  const untilHalfPast: TimeWindow = { days: [6], from: 0, to: 150 }
  assert.equal(endOf('2026-03-29T00:10:00Z', untilHalfPast), at('2026-03-29T01:00:00Z'))
  assert.equal(endOf('2026-10-25T00:40:00Z', untilHalfPast), at('2026-10-25T01:00:00Z'))
})

test('windows: the first matching window wins, and an all-week window never ends', () => {
  const all: TimeWindow = { days: [0, 1, 2, 3, 4, 5, 6], from: 0, to: 1440 }
  assert.equal(windowAt([OFFICE, all], { day: 0, minute: 600 }), 0)
  assert.equal(windowAt([OFFICE, all], { day: 0, minute: 0 }), 1)
  assert.equal(windowAt([NIGHT], { day: 0, minute: 0 }), undefined)
  assert.equal(nextWindowChangeMs([all], at('2026-01-05T08:00:00Z'), berlin), undefined)
})

test('windows: the active window changes exactly at nextWindowChangeMs', async () => {
  const windows = fc.array(
    fc.record({
      days: fc.subarray([0, 1, 2, 3, 4, 5, 6] as const, { minLength: 1 }),
      from: fc.nat(1439),
      to: fc.integer({ min: 1, max: 1440 }),
    }),
    { minLength: 1, maxLength: 3 },
  )
  await fc.assert(
    fc.property(windows, fc.nat(7 * 24 * 60), (some, minute) => {
      const now = at('2026-03-23T00:00:30Z') + minute * 60_000
      const held = windowAt(some, berlin(now))
      const change = nextWindowChangeMs(some, now, berlin)
      if (change === undefined) return
      assert.notEqual(windowAt(some, berlin(change)), held)
      for (let one = now; one < change; one += Math.max(60_000, (change - now) / 200))
        assert.equal(windowAt(some, berlin(one)), held, new Date(one).toISOString())
    }),
    { numRuns: 50 },
  )
})

test('windows: the default time zone is that of the process', () => {
  const named = localTimeIn(Intl.DateTimeFormat().resolvedOptions().timeZone)
  const hourMs = 3_600_000
  const from = at('2026-10-01T00:00:30Z')
  for (let wallMs = from; wallMs < from + 60 * 24 * hourMs; wallMs += 7 * hourMs + 60_000)
    assert.deepEqual(localTime(wallMs), named(wallMs))
})

test('hours: common spellings are parsed and normalized', () => {
  const textOf = (written: string): string | undefined => {
    const hours = parseTimeWindow(written)
    return hours && formatTimeWindow(hours)
  }
  for (const [written, text] of [
    ['mon-fri 08:00-18:00', 'mon-fri 08:00-18:00'],
    ['Monday - Friday 8:00 – 18:00', 'mon-fri 08:00-18:00'],
    ['mon,tue,wed 8-18', 'mon-wed 08:00-18:00'],
    ['8-18', 'daily 08:00-18:00'],
    ['daily 22:00 to 6:30', 'daily 22:00-06:30'],
    ['sat,sun', 'sat,sun 00:00-24:00'],
    ['fri 18-0', 'fri 18:00-24:00'],
    ['fri-mon 0-24', 'mon,fri,sat,sun 00:00-24:00'],
    ['weekdays 8am-6pm', 'mon-fri 08:00-18:00'],
    ['weekend 12am - 12:30 PM', 'sat,sun 00:00-12:30'],
    ['mon-fri, 8-18', 'mon-fri 08:00-18:00'],
    ['mon-fri: 8-18', 'mon-fri 08:00-18:00'],
    ['8:00-18:00 mon-fri', 'mon-fri 08:00-18:00'],
  ] as const) {
    assert.equal(textOf(written), text, written)
    assert.equal(textOf(text), text)
  }
  for (const wrong of ['', 'noon', 'mon 8', 'mon 8-8', 'mon 8-25', 'mon 24-8', '8-18-20 mon'])
    assert.equal(textOf(wrong), undefined, wrong)
})
