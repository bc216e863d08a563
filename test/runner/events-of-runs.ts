/** Merges the events of concurrent test runs into one stream. */
import { PassThrough } from 'node:stream'
import type { TestEvent } from 'node:test/reporters'

type Run = AsyncIterable<TestEvent>

/** A line such as `tests 12` at the end of a run. */
const COUNT = /^(\w+) (\d+(?:\.\d+)?)$/

/** Forwards events, holding each start until its result, because Node's reporter pairs a result with the last start. */
async function passOn(run: Run, to: PassThrough): Promise<void> {
  const started: TestEvent[] = []
  for await (const event of run) {
    if (event.type === 'test:start') started.push(event)
    else {
      const isResult = event.type === 'test:pass' || event.type === 'test:fail'
      if (isResult) for (const start of started.splice(0)) to.write(start)
      to.write(event)
    }
  }
}

/**
 * Yields the events of all runs, then their summed counts and one summary, on which the reporter lists all failures. A
 * failed test sets the exit code.
 */
export async function* eventsOf(runs: readonly Run[]): AsyncGenerator<TestEvent> {
  const startMs = performance.now()
  const events = new PassThrough({ objectMode: true })
  Promise.all(runs.map((run) => passOn(run, events))).then(
    () => events.end(),
    (error: unknown) => events.destroy(new Error('a run of tests broke off', { cause: error })),
  )
  const counts = new Map<string, { readonly event: TestEvent; readonly value: number }>()
  let summary: TestEvent | undefined
  for await (const event of events as AsyncIterable<TestEvent>) {
    if (event.type === 'test:fail' && (event.data.todo ?? false) === false) process.exitCode = 1
    if (event.type === 'test:summary' && event.data.file === undefined) summary = event
    else if (event.type === 'test:diagnostic' && event.data.nesting === 0) {
      const [, name, text] = COUNT.exec(event.data.message) ?? []
      if (name === undefined) yield event
      else {
        const before = counts.get(name)?.value ?? 0
        const value = name === 'duration_ms' ? performance.now() - startMs : before + Number(text)
        const data = { ...event.data, message: `${name} ${value}` }
        counts.set(name, { event: { ...event, data }, value })
      }
    } else yield event
  }
  for (const { event } of counts.values()) yield event
  if (summary !== undefined) yield summary
}
