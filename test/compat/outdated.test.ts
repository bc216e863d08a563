/** A node that is too old is refused, and `mesh status` names it wherever it has tried to connect. */
import assert from 'node:assert/strict'
import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { RELEASED_PROTOCOL } from '../../scripts/released-commit.ts'
import { Status } from '../../src/wire/api/api.ts'
import { PROTOCOL_VERSIONS } from '../../src/wire/trust/protocol-version.ts'
import { openMesh, until } from '../e2e/meshes.ts'
import { installation } from '../support/programs.ts'
import { releasedPrograms } from './released.ts'

const released = await releasedPrograms()
/** All releases up to 0.7 make the same handshake, apart from their version. */
const outdated = await installation('released-as-0.6', (directory) => {
  cpSync(dirname(released), directory, { recursive: true, verbatimSymlinks: true })
  const path = join(directory, 'package.json')
  writeFileSync(
    path,
    JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), version: '0.6.0' }),
  )
})

test('compat: this version has the protocol after that of the last release, and speaks both', () => {
  assert.deepEqual(PROTOCOL_VERSIONS, { min: RELEASED_PROTOCOL, max: RELEASED_PROTOCOL + 1 })
})

test('compat: the status names a node of 0.6 at the root, and below relays of both versions', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root' })
  const [relay, oldRelay] = await Promise.all([
    mesh.start({ name: 'relay', role: 'relay', parents: [root] }),
    mesh.start({ name: 'old-relay', role: 'relay', parents: [root], programs: released }),
  ])
  const start = (name: string, parent: typeof root) =>
    mesh.start({ name, role: 'client', parents: [parent], programs: join(outdated, 'bin') })
  const [direct, belowRelay] = await Promise.all([
    start('a', root),
    start('b', relay),
    start('c', oldRelay),
  ])
  const desk = mesh.desk(root)
  const problems = await until('three problems', async () => {
    const all = (await desk.ask(Status, '/api/status'))?.problems
    return all?.length === 3 ? all : undefined
  })
  // A node without a certificate has no name before it is admitted.
  const told = (name: string, at: string): string =>
    `${name} has mesh 0.6.0, which is too old for mesh on ${at}: upgrade ${name}`
  assert.deepEqual(
    problems.map((text) => text.replace(/for mesh \S+/, 'for mesh')).toSorted(),
    [
      told(direct.file.peerId, 'root'),
      told(belowRelay.file.peerId, 'relay'),
      told('c', 'root'),
    ].toSorted(),
  )
  assert.match((await mesh.desk(direct).mesh('status')).stdout, /too old for mesh/)
})
