/** Tests the dashboard's log view: lines, colors and search. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseAnsiStyles } from '../../../src/web/log/ansi.ts'
import { findErrorLines, findIgnoringCase } from '../../../src/web/log/find.ts'
import { LogLines } from '../../../src/web/log/log-lines.ts'
import { encodeLogRecord, type LogStream } from '../../../src/wire/logs/log-record.ts'

const record = (stream: LogStream, text: string, atMs = 0) =>
  encodeLogRecord({ stream, atMs, bytes: Buffer.from(text) })
const logOf = (...records: readonly Uint8Array[]): LogLines => {
  const lines = new LogLines()
  lines.push(Buffer.concat(records))
  return lines
}
const all = (lines: LogLines): string[] =>
  Array.from({ length: lines.count }, (_, at) => {
    const { stream, text } = lines.line(at)
    return `${stream} ${text}`
  })

test('log: lines are reassembled from any chunking, and never mix streams', () => {
  const bytes = Buffer.concat([
    record('stdout', 'compiling a'),
    record('stdout', '.c\nlinking'),
    record('stderr', 'warning: ümlaut\n'),
    record('stdout', ' app\n\n'),
    record('mesh', 'failed'),
  ])
  for (const size of [1, 7, 10_000]) {
    const lines = new LogLines()
    for (let at = 0; at < bytes.length; at += size) lines.push(bytes.subarray(at, at + size))
    assert.deepEqual(all(lines), [
      'stdout compiling a.c',
      'stdout linking',
      'stderr warning: ümlaut',
      'stdout  app',
      'stdout ',
      'mesh failed',
    ])
    assert.equal(lines.position, bytes.length)
  }
})

test('log: a reconnect resumes after the last complete record', () => {
  const [first, second] = [record('stdout', 'one\n'), record('stdout', 'two\n')]
  const lines = new LogLines()
  lines.push(Buffer.concat([first, second.subarray(0, 6)]))
  assert.equal(lines.position, first.length)
  lines.reopen()
  lines.push(second)
  assert.deepEqual(all(lines), ['stdout one', 'stdout two'])
})

test('log: carriage returns overwrite a line as in a terminal, and a huge line is truncated', () => {
  const lines = logOf(
    record('stdout', `10 %\r50 %\r100 %\r\n`),
    record('stdout', 'x'.repeat(60_000)),
  )
  assert.equal(lines.line(0).text, '100 %')
  assert.equal(lines.line(1).text, `${'x'.repeat(8192)} … 51808 bytes more`)
})

test('log: search finds lines in all storage blocks', () => {
  const line = (at: number): string => `[${at}] ${'compiling '.repeat(6)}\n`
  const texts = Array.from({ length: 60_000 }, (_, at) => line(at))
  texts[44_444] = 'a.c:3:1: \x1b[31merror:\x1b[0m Broken\n'
  const lines = new LogLines()
  for (let at = 0; at < texts.length; at += 500)
    lines.push(record('stdout', texts.slice(at, at + 500).join('')))
  const found = (sought: string): number[] =>
    [...lines.search((text) => findIgnoringCase(text, sought))].flat()
  assert(lines.sizeBytes > 3 * 1024 * 1024)
  assert.deepEqual(found('[59999]'), [59_999])
  assert.deepEqual(found('ERROR: broken'), [44_444])
  assert.equal(found('compiling').length, 59_999)
  assert.deepEqual([...findErrorLines(lines)].flat(), [44_444])
})

test('log: the search for the first error prefers definite errors to lines that only resemble one', () => {
  const first = (...texts: readonly string[]) =>
    [...findErrorLines(logOf(record('stderr', texts.join('\n'))))].flat()[0]
  assert.equal(first('checking for error_at_line... no', 'cc -Werror a.c', 'a.c:1: error: x'), 2)
  assert.equal(first('ok', 'cp: cannot stat x: No such file or directory'), 1)
  assert.equal(first('ld: a.o: undefined reference to `f`'), 0)
  assert.equal(first('make: *** [Makefile:3: all] Error 2'), 0)
  assert.equal(first('all is well'), undefined)
})

test('log: ANSI colors are kept, and other control sequences are removed', () => {
  const runs = (text: string): [string, string][] =>
    parseAnsiStyles(text).map(({ text: part, classes }) => [part, classes])
  assert.deepEqual(runs('\x1b[1;31merror:\x1b[0m no'), [
    ['error:', 'fg1 bold'],
    [' no', ''],
  ])
  assert.deepEqual(runs('\x1b[38;5;196mred\x1b[39m \x1b[38;2;0;200;0mgreen'), [
    ['red', 'fg9'],
    [' ', ''],
    ['green', 'fg10'],
  ])
  assert.deepEqual(runs('a\x1b[2K\x1b]0;title\x07\x1b]8;;http://x\x1b\\b\x07\x08'), [
    ['a', ''],
    ['b', ''],
  ])
  assert.deepEqual(runs('<b>\x1b['), [['<b>', '']])
})
