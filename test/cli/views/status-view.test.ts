/** How `mesh status` shows the root, the parents and their connection state. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { statusLines } from '../../../src/cli/views/query-views.ts'
import type { Status } from '../../../src/wire/api/api.ts'

const STATUS: Status = {
  v: 1,
  name: 'arm-1',
  peerId: 'own',
  roles: ['worker'],
  version: '0.1.0',
  root: { name: 'build', peerId: 'other', connected: true },
  parents: [],
  nodes: { ready: 1 },
  cpus: { total: 2, busy: 0 },
  jobs: { waiting: 0, running: 0 },
  requests: { active: 0, local: 0 },
  store: { blobs: 0, bytes: 0, freeBytes: 0 },
  draining: false,
  problems: [],
}

test('status: a disconnected node that coordinates itself is not shown as the root', () => {
  const rootOf = (change: Partial<Status>): string | undefined =>
    statusLines({ ...STATUS, ...change }, { colour: false, unicode: true })[0]?.replace(
      'mesh  node arm-1 (own)  ',
      '',
    )
  assert.equal(rootOf({}), 'root build (connected)')
  const alone = { name: 'arm-1', peerId: 'own', connected: true }
  assert.equal(
    rootOf({ root: alone }),
    'root not connected: this node coordinates the nodes below it',
  )
  assert.equal(rootOf({ root: alone, roles: ['root'] }), 'this node is the root')
  assert.equal(
    rootOf({ root: { name: null, peerId: null, connected: false } }),
    'root unknown (not connected)',
  )
})

test('status: counts are shown as unknown, not zero, while the root is unresponsive', () => {
  const parent = { address: '/ip4/10.0.0.7/tcp/7421', connected: true, error: null, code: null }
  const status = {
    ...STATUS,
    root: { name: null, peerId: null, connected: false },
    parents: [{ ...parent, hints: [] }],
    nodes: { ready: 0 },
    requests: { active: 0, local: 2 },
  }
  const lines = statusLines(status, { colour: false, unicode: true })
  assert.match(lines[0] ?? '', /  root unknown \(no answer\)$/)
  assert(
    lines.includes('  nodes    not known until the root answers; 2 requests kept here until then'),
  )
  assert(!lines.some((line) => line.startsWith('  queue')))
})

test('status: an unused address of a connected parent is shown as in reserve', () => {
  const never = { connected: false, error: null, code: null, hints: [] }
  const parentsOf = (...parents: Status['parents']): readonly string[] =>
    statusLines({ ...STATUS, parents }, { colour: false, unicode: true })
      .filter((line) => line.startsWith('  parent'))
      .map((line) => line.replace(/^ +parent +\S+ +/, ''))
  const four = { ...never, address: '/ip4/10.0.0.7/tcp/7421' }
  const six = { ...never, address: '/ip6/fd00::7/tcp/7421' }
  assert.deepEqual(parentsOf(four, six), ['not connected', 'not connected'])
  assert.deepEqual(parentsOf({ ...four, connected: true }, six), ['connected', 'in reserve'])
  assert.deepEqual(parentsOf({ ...four, error: 'no answer' }, { ...six, connected: true }), [
    'in reserve; when last tried: no answer',
    'connected',
  ])
})
