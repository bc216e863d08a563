/** The list of nodes that a coordinator keeps across restarts. */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { pino } from 'pino'
import { KnownNodesFile } from '../../../../src/node/coordinator/journal/known-nodes.ts'
import { fileDocument } from '../../../../src/node/state/documents.ts'
import { World } from '../../../scheduler/world.ts'

test('known nodes: last-seen times are coarse, so the file is not rewritten for small changes', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-known-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const path = join(directory, 'nodes.json')
  const known = new KnownNodesFile(fileDocument(directory, 'nodes.json'), pino({ level: 'silent' }))
  const world = new World()
  const first = world.node('n1')
  const nodes = [first, world.node('n2')]
  world.pass(15 * 60_000)
  for (const node of nodes) node.tell()
  await known.keep(world.scheduler)
  const written = statSync(path).ino
  world.pass(1_000)
  // One node's free disk space changes slightly.
  first.capacity.diskBytes -= 100_000
  for (const node of nodes.toReversed()) node.tell()
  await known.keep(world.scheduler)
  assert.equal(statSync(path).ino, written)
  const { wallMs } = world.eventTime
  const seen = known.read()
  assert.deepEqual(
    seen.map(({ record }) => record.name),
    ['n1', 'n2'],
  )
  for (const { capacity } of seen) assert(capacity.diskBytes >= first.capacity.diskBytes)
  for (const { seenWallMs } of seen) assert(wallMs - seenWallMs < 11 * 60_000, `${seenWallMs}`)
})

test('known nodes: a restart after months restores a node with its MAC address, and gives it an hour to return', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-known-'))
  t.after(() => rmSync(directory, { recursive: true }))
  const known = new KnownNodesFile(fileDocument(directory, 'nodes.json'), pino({ level: 'silent' }))
  const [before, after] = [new World(), new World()]
  const { entry } = before.node('n1')
  entry.facts = [{ name: 'mac', value: '02:00:00:00:00:01', source: 'probed', how: '' }]
  await known.keep(before.scheduler)
  const dayMs = 24 * 3600_000
  after.pass(90 * dayMs, dayMs)
  after.apply({ type: 'remembered', nodes: known.read() })
  after.pass(59 * 60_000, 60_000)
  assert.deepEqual(after.scheduler.nodes.get(entry.peerId)?.facts, entry.facts)
  after.pass(2 * 60_000, 60_000)
  assert.equal(after.scheduler.nodes.size, 0)
})
