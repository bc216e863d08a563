/** The table of the reasons for a local compile, and what the statistics do with their ids. */
import assert from 'node:assert/strict'
import { mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { BuildLog } from '../../../src/compile/build/build-log.ts'
import { summaryLines } from '../../../src/compile/build/stats.ts'
import { because } from '../../../src/compile/local/local-reason.ts'
import { LOCAL_REASONS, REASON_SECTIONS } from '../../../src/compile/local/reason-table.ts'

test('local reasons: values fill the sentence in order, whatever they contain', () => {
  assert.deepEqual(because('largeFile', '<a>$&.c', 7), {
    id: 'largeFile',
    text: '<a>$&.c has more than 7 bytes',
  })
})

test('local reasons: each id is in exactly one section of the manual', () => {
  const listed = REASON_SECTIONS.flatMap(({ rows }) => Object.keys(rows))
  assert.deepEqual(listed, Object.keys(LOCAL_REASONS))
})

test('local reasons: the summary leaves a usual one out by its id, and names the others', () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'mesh-reasons-'))
  const log = new BuildLog(directory.path, 'build')
  const summary = (): string =>
    summaryLines(
      log.stats(),
      { style: { colour: false, unicode: true } },
      { verdict: { state: 'done', text: '' }, url: null },
    ).join()
  log.begin('make')
  log.add({ file: 'a.c', outcome: 'local', local: 'other words', localId: 'takenBack' })
  assert.doesNotMatch(summary(), /other words/)
  // Version 0.5 logs no id.
  log.add({ file: 'b.c', outcome: 'local', local: 'it uses __TIME__' })
  assert.match(summary(), /\(it uses __TIME__\)$/)
})
