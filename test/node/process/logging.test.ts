/** Destination and format of the daemon's log. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { closeSync, fstatSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { pathToFileURL } from 'node:url'

const MODULE = pathToFileURL(join(import.meta.dirname, '../../../src/node/process/logging.ts')).href

/** Returns the lines that a child process logs to stderr, with or without the systemd journal. */
function written(format: 'json' | 'pretty', isJournal: boolean): string[] {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-log-'))
  const path = join(directory, 'stderr')
  const stderr = openSync(path, 'w')
  try {
    const { dev, ino } = fstatSync(stderr)
    const program = `const { createLogger } = await import('${MODULE}')
      const log = await createLogger({ level: 'debug', format: '${format}' }, { env: process.env })
      log.debug('no error here'); log.info('ready'); log.warn({ error: 1 }, 'slow'); log.error('info'); log.fatal('end')`
    const { status } = spawnSync(process.execPath, ['--input-type=module', '-e', program], {
      stdio: ['ignore', 'ignore', stderr],
      env: { ...process.env, JOURNAL_STREAM: isJournal ? `${dev}:${ino}` : '8:1' },
    })
    assert.equal(status, 0, readFileSync(path, 'utf8'))
    return readFileSync(path, 'utf8').trimEnd().split('\n')
  } finally {
    closeSync(stderr)
    rmSync(directory, { recursive: true })
  }
}

test('logging: lines for the systemd journal have a priority prefix', () => {
  const prioritiesOf = (lines: readonly string[]): (string | undefined)[] =>
    lines.map((line) => /^<(\d)>/.exec(line)?.[1])
  assert.deepEqual(prioritiesOf(written('json', true)), ['7', '6', '4', '3', '2'])
  // The warning takes two lines.
  assert.deepEqual(prioritiesOf(written('pretty', true)), ['7', '6', '4', '4', '3', '2'])
  const levels = written('json', false).map((line) => JSON.parse(line).level)
  assert.deepEqual(levels, ['debug', 'info', 'warn', 'error', 'fatal'])
})
