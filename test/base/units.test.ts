/** Parsing and formatting of sizes and durations. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  formatDuration,
  formatTimeLimit,
  formatSize,
  parseDuration,
  parseSize,
} from '../../src/base/units.ts'

test('units: parseSize accepts common spellings and rejects malformed sizes', () => {
  const good: [string, number][] = [
    ['0 B', 0],
    ['1 B', 1],
    ['8 GiB', 8 * 1024 ** 3],
    ['8GiB', 8 * 1024 ** 3],
    ['1.5 KiB', 1536],
    ['2 TiB', 2 * 1024 ** 4],
    ['4GB', 4 * 1024 ** 3],
    ['4 gb', 4 * 1024 ** 3],
    ['4g', 4 * 1024 ** 3],
    ['4096m', 4 * 1024 ** 3],
    ['512M', 512 * 1024 ** 2],
    ['8Gi', 8 * 1024 ** 3],
    ['8 Gib', 8 * 1024 ** 3],
    ['  8  GiB ', 8 * 1024 ** 3],
    ['8\u00a0GiB', 8 * 1024 ** 3],
    ['100 bytes', 100],
    ['8589934592', 8 * 1024 ** 3],
  ]
  for (const [text, bytes] of good) assert.equal(parseSize(text), bytes, text)
  for (const text of [
    '',
    '8',
    '512',
    '50%',
    '8 G B',
    '8 GiBs',
    '-1 B',
    '1e3 B',
    '.5 GiB',
    '1,5 GiB',
    '8589934592.5',
    '999999999999999 TiB',
  ])
    assert.equal(parseSize(text), undefined, JSON.stringify(text))
})

test('units: parseDuration accepts common spellings and rejects malformed durations', () => {
  const good: [string, number][] = [
    ['500ms', 500],
    ['90s', 90_000],
    ['30m', 1_800_000],
    ['1h30m', 5_400_000],
    ['1.5h', 5_400_000],
    ['2d', 172_800_000],
    ['90 sec', 90_000],
    ['10min', 600_000],
    ['10 min', 600_000],
    ['10 Minutes', 600_000],
    ['1 h', 3_600_000],
    ['1h 30m', 5_400_000],
    ['1h30', 5_400_000],
    ['30m1h', 5_400_000],
    ['2 days', 172_800_000],
    ['2w', 1_209_600_000],
    ['1hour', 3_600_000],
    [' 1h ', 3_600_000],
  ]
  for (const [text, ms] of good) assert.equal(parseDuration(text), ms, text)
  for (const text of [
    '',
    '1',
    '90',
    'h',
    '5M',
    '-1s',
    '30m90',
    '1h30m20',
    '1e3s',
    '1 month',
    '1,5h',
  ])
    assert.equal(parseDuration(text), undefined, JSON.stringify(text))
})

test('units: whole numbers of units are parsed exactly', async () => {
  await fc.assert(
    fc.property(
      fc.nat(100_000),
      fc.constantFrom(['B', 1], ['KiB', 1024], ['MiB', 1024 ** 2], ['GiB', 1024 ** 3]),
      (count, [unit, bytes]) => {
        assert.equal(parseSize(`${count} ${unit}`), count * bytes)
      },
    ),
  )
  await fc.assert(
    fc.property(fc.nat(50), fc.nat(59), fc.nat(59), (h, m, s) => {
      assert.equal(parseDuration(`${h}h${m}m${s}s`), ((h * 60 + m) * 60 + s) * 1000)
    }),
  )
})

test('units: the parsers never throw', async () => {
  await fc.assert(
    fc.property(fc.string(), (text) => {
      parseSize(text)
      parseDuration(text)
    }),
  )
})

test('units: formatSize picks a unit and shows at most one decimal', async () => {
  const shown: [number, string][] = [
    [0, '0 B'],
    [1023, '1023 B'],
    [1024, '1 KiB'],
    [1536, '1.5 KiB'],
    [12.4 * 1024 ** 3, '12.4 GiB'],
    [340 * 1024 ** 2, '340 MiB'],
    [1023.9 * 1024, '1 MiB'],
  ]
  for (const [bytes, text] of shown) assert.equal(formatSize(bytes), text)
  await fc.assert(
    fc.property(fc.nat(2 ** 31), (bytes) =>
      assert.match(formatSize(bytes), /^\d{1,4}(?:\.\d)? (?:B|[KMG]iB)$/),
    ),
  )
})

test('units: formatDuration rounds to at most two units', () => {
  const shown: [number, string][] = [
    [0, '0s'],
    [30, '0.1s'],
    [420, '0.4s'],
    [2000, '2s'],
    [59_600, '1m00s'],
    [72_000, '1m12s'],
    [3_599_600, '1h00m'],
    [11_100_000, '3h05m'],
    [187_200_000, '2d04h'],
    [-5, '0s'],
  ]
  for (const [ms, text] of shown) assert.equal(formatDuration(ms), text)
})

test('units: formatTimeLimit reproduces the configured duration', () => {
  for (const limit of ['0.5s', '30s', '5m', '1m30s', '1h', '1h30m', '24h', '48h', '7d', '30d'])
    assert.equal(formatTimeLimit(parseDuration(limit) ?? NaN), limit)
  // Just under a day rounds to 24h.
  assert.equal(formatTimeLimit(86_399_200), '24h')
})
