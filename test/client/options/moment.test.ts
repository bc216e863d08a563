/** Parsing and formatting of user-supplied points in time. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import {
  dateTime,
  formatPointInTime,
  parsePointInTime,
  type TimeDirection,
} from '../../../src/client/options/moment.ts'

/** One hour ahead of UTC in winter, two in summer. */
const ZONE = 'Europe/Berlin'
const zoneBefore = process.env['TZ']
before(() => {
  process.env['TZ'] = ZONE
})
after(() => {
  if (zoneBefore === undefined) delete process.env['TZ']
  else process.env['TZ'] = zoneBefore
})

/** 15:30 in Berlin. */
const NOW = Date.parse('2026-12-20T14:30:00Z')

test('moment: each supported format is parsed in local time', () => {
  const moments: readonly (readonly [string, TimeDirection, string])[] = [
    ['7d', 'past', '2026-12-13T14:30:00.000Z'],
    ['1h30m', 'future', '2026-12-20T16:00:00.000Z'],
    ['14:00', 'past', '2026-12-20T13:00:00.000Z'],
    ['16:00', 'past', '2026-12-19T15:00:00.000Z'],
    ['18:00', 'future', '2026-12-20T17:00:00.000Z'],
    ['6pm', 'future', '2026-12-20T17:00:00.000Z'],
    ['2026-12-01 12:30 AM', 'past', '2026-11-30T23:30:00.000Z'],
    ['9:05', 'future', '2026-12-21T08:05:00.000Z'],
    ['2026-12-01', 'past', '2026-11-30T23:00:00.000Z'],
    ['2026-07-01', 'past', '2026-06-30T22:00:00.000Z'],
    ['2026/12/1', 'past', '2026-11-30T23:00:00.000Z'],
    ['2026-12-21', 'future', '2026-12-20T23:00:00.000Z'],
    ['2026-12-01 14:00', 'past', '2026-12-01T13:00:00.000Z'],
    ['2026-12-01T14:00:05', 'past', '2026-12-01T13:00:05.000Z'],
    ['2026-12-01T14:00:05.1234Z', 'past', '2026-12-01T14:00:05.123Z'],
    ['2026-12-01T14:00:00+05:30', 'past', '2026-12-01T08:30:00.000Z'],
    ['2026-12-01 14:00 -0200', 'past', '2026-12-01T16:00:00.000Z'],
    ['01.12.2026', 'past', '2026-11-30T23:00:00.000Z'],
    ['1.12.2026, 14:00', 'past', '2026-12-01T13:00:00.000Z'],
    ['\u00a02026-12-01\r', 'past', '2026-11-30T23:00:00.000Z'],
    // A time from a clock that is slightly ahead is clamped to now.
    ['2026-12-20T14:31:00Z', 'past', '2026-12-20T14:30:00.000Z'],
  ]
  for (const [text, side, moment] of moments) {
    const read = parsePointInTime(text, NOW, side)
    assert('atWallMs' in read, `${text}: ${JSON.stringify(read)}`)
    assert.equal(new Date(read.atWallMs).toISOString(), moment, text)
  }
})

test('moment: ambiguous and impossible times are rejected with a suggestion', () => {
  const refused: readonly (readonly [string, TimeDirection, RegExp])[] = [
    ['7', 'past', /^7 what\? Say 7m, 7h or 7d$/],
    ['90', 'future', /^90 what\?/],
    ['05/12/2026', 'past', /^which one is the day\? Say 2026-12-05 or 2026-05-12$/],
    ['5-12-2026', 'past', /^which one is the day\?/],
    ['2027-02-30', 'future', /^there is no day 2027-02-30$/],
    ['31.11.2026', 'past', /^there is no day 2026-11-31$/],
    ['2026-13-01', 'past', /^there is no day 2026-13-01$/],
    ['25:00', 'past', /^there is no time 25:00$/],
    ['2026-12-01 12:60', 'past', /^there is no time 12:60$/],
    ['2026-12-24', 'past', /^2026-12-24 00:00 is still to come$/],
    ['2026-12-20', 'future', /^2026-12-20 00:00 is over$/],
    ['2026-12-0114:00', 'past', /^expected a time ago/],
    ['14:00Z', 'past', /a time zone goes with a date$/],
    ['soon', 'future', /^expected how long, such as 90m, or a moment such as 18:00/],
    ['', 'past', /^expected a time ago such as 7d/],
  ]
  for (const [text, side, problem] of refused) {
    const read = parsePointInTime(text, NOW, side)
    assert('problem' in read, `${text}: ${JSON.stringify(read)}`)
    assert.match(read.problem, problem, text)
  }
})

test('moment: times are formatted in local time, with the date unless it is today', () => {
  assert.equal(formatPointInTime(Date.parse('2026-12-20T17:00:00Z'), NOW), '18:00 CET')
  assert.equal(formatPointInTime(Date.parse('2026-12-20T23:00:00Z'), NOW), '2026-12-21 00:00 CET')
  assert.equal(dateTime(Date.parse('2026-07-01T10:00:07Z')), '2026-07-01 12:00')
})
