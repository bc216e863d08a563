/** Tests formatting audit log notes for display. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { auditNoteText } from '../../src/views/audit-note.ts'

test('audit note: a JSON request body is formatted as text, and other notes are unchanged', () => {
  const token = { roles: ['worker', 'store'], tags: [], ttlMs: 86_400_000, uses: 1 }
  assert.equal(auditNoteText(JSON.stringify(token)), 'roles worker store, ttl 24h, uses 1')
  assert.equal(auditNoteText('{"sinceWallMs":86400000}'), 'since 1970-01-02T00:00:00.000Z')
  const image = {
    digest: 'ab'.repeat(32),
    system: 'x86_64-linux',
    label: '',
    sizeBytes: 2_097_152,
    fileCount: 10,
    from: { name: 'vm' },
    publish: true,
  }
  assert.equal(
    auditNoteText(JSON.stringify(image)),
    'digest abababababab, system x86_64-linux, size 2 MiB, file count 10, publish',
  )
  for (const note of ['', '3 derivations', '{"cut', '{to be done}'])
    assert.equal(auditNoteText(note), note)
})
