/** Random and derived IDs, and jittered backoff. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { backoffMs } from '../../src/base/backoff.ts'
import {
  derivedId,
  randomFraction,
  randomId,
  systemRandom,
  type Random,
} from '../../src/base/random.ts'
import { AttemptId, JobId, RequestId } from '../../src/wire/core/names.ts'

/** Gives the bytes 0, 1, 2 ... 255, 0 ... */
function counting(): Random {
  let next = 0
  return { bytes: (count) => Uint8Array.from({ length: count }, () => next++ % 256) }
}

test('random: generated IDs match the wire schemas', () => {
  const random = systemRandom()
  for (let at = 0; at < 200; at += 1) {
    assert(RequestId.safeParse(randomId(random, 'r')).success)
    assert(JobId.safeParse(randomId(random, 'j', 6)).success)
    assert(AttemptId.safeParse(derivedId('a', String(at), 16)).success)
  }
})

test('random: system randomness returns the requested length and does not repeat', () => {
  const random = systemRandom()
  const seen = new Set<string>()
  for (let at = 0; at < 3_000; at += 1) {
    const count = 8 + (at % 9)
    const bytes = random.bytes(count)
    assert.equal(bytes.byteLength, count)
    seen.add(Buffer.from(bytes.subarray(0, 8)).toString('hex'))
  }
  assert.equal(seen.size, 3_000)
})

test('random: each symbol of an id is equally likely', () => {
  const counts = new Map<string, number>()
  for (const symbol of randomId(counting(), 'x', 240 * 3).slice(2))
    counts.set(symbol, (counts.get(symbol) ?? 0) + 1)
  assert.equal(counts.size, 30)
  assert.deepEqual(new Set(counts.values()), new Set([24]))
})

test('random: derived IDs are deterministic and differ for different inputs', () => {
  assert.equal(derivedId('j', 'r-1/a'), 'j-h6n4wrfx6e4p')
  const ids = new Set(Array.from({ length: 5_000 }, (_, at) => derivedId('j', String(at))))
  assert.equal(ids.size, 5_000)
})

test('random: a fraction is at least 0 and below 1', () => {
  assert.equal(randomFraction({ bytes: (count) => new Uint8Array(count) }), 0)
  const largest = randomFraction({ bytes: (count) => new Uint8Array(count).fill(255) })
  assert(largest < 1 && largest > 0.99999)
})

test('backoff: the wait doubles up to its maximum, half of it random', () => {
  const least: Random = { bytes: (count) => new Uint8Array(count) }
  const most: Random = { bytes: (count) => new Uint8Array(count).fill(255) }
  const options = { firstMs: 100, maxMs: 1_000 }
  assert.deepEqual(
    [1, 2, 3, 4, 5, 99, 1e9].map((attempt) => backoffMs(least, attempt, options)),
    [50, 100, 200, 400, 500, 500, 500],
  )
  assert.deepEqual(
    [1, 2, 5, 1e9].map((attempt) => backoffMs(most, attempt, options)),
    [100, 200, 1_000, 1_000],
  )
})
