/** Tests merging the events of concurrent test runs for one reporter. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { spec, type TestEvent } from 'node:test/reporters'
import { setImmediate } from 'node:timers/promises'
import { stripVTControlCharacters } from 'node:util'
import { eventsOf } from './events-of-runs.ts'

/** Yields the events of a test with one subtest, one per event loop turn. */
async function* runOf(name: string): AsyncGenerator<TestEvent> {
  const outer = { name, nesting: 0, testId: 1, parentId: undefined, tags: [] }
  const inner = { ...outer, name: `part of ${name}`, nesting: 1 }
  const passed = { testNumber: 1, details: { duration_ms: 0 } }
  const events: TestEvent[] = [
    { type: 'test:start', data: outer },
    { type: 'test:start', data: inner },
    { type: 'test:pass', data: { ...inner, ...passed } },
    { type: 'test:pass', data: { ...outer, ...passed } },
  ]
  for (const event of events) yield await setImmediate(event)
}

test('events-of-runs: all tests of two concurrent runs are reported', async () => {
  const told = await text(Readable.from(eventsOf([runOf('a'), runOf('b')])).compose(new spec()))
  assert.deepEqual(stripVTControlCharacters(told).match(/(?<=✔ )[a-z ]*[a-z]/g), [
    'part of a',
    'part of b',
    'a',
    'b',
  ])
})
