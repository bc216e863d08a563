/** Tests splitting API responses into rows and reassembling them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { responseFromRows, responseToRows } from '../../src/views/rows.ts'

test('rows: any response survives a round trip', () => {
  const answers: unknown[] = [
    {
      totals: { cpus: 4 },
      nodes: [
        { peerId: 'p1', busy: 0 },
        { peerId: 'p2', busy: 1 },
      ],
      none: [],
      at: null,
    },
    [{ id: 'r-1' }, { id: 'r-2' }],
    [],
    {},
    // List entries with duplicate or missing ids.
    [{ id: 'r-1' }, { id: 'r-1' }],
    { words: ['a', 'b'], numbers: [[1], [2]] },
    { list: [{ id: 'a/b' }] },
  ]
  for (const answer of answers) assert.deepEqual(responseFromRows(responseToRows(answer)), answer)
})

test('rows: list entries are keyed by their identifying field', () => {
  const rows = responseToRows({
    v: 1,
    nodes: [{ name: 'ci-a', peerId: 'p1' }],
    waiting: [{ text: 'no room', count: 2 }],
  })
  assert.deepEqual([...rows.keys()], ['v', 'nodes', 'nodes/p1', 'waiting', 'waiting/no room'])
  assert.deepEqual([...responseToRows([{ id: 'r-1', name: 'x' }]).keys()], ['', '/r-1'])
})
