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
  const seen = known.read(wallMs)
  assert.deepEqual(
    seen.map(({ record }) => record.name),
    ['n1', 'n2'],
  )
  for (const { capacity } of seen) assert(capacity.diskBytes >= first.capacity.diskBytes)
  for (const { seenWallMs } of seen) assert(wallMs - seenWallMs < 11 * 60_000, `${seenWallMs}`)
})
