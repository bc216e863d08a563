/** A node that is too old is refused, and `mesh status` names it wherever it has tried to connect. */
import assert from 'node:assert/strict'
import { cpSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { run } from '../../scripts/cluster.ts'
import { RELEASED_PROTOCOL } from '../../scripts/released-commit.ts'
import { Status } from '../../src/wire/api/api.ts'
import { OLDEST_PROGRAM, PROTOCOL_VERSIONS } from '../../src/wire/trust/protocol-version.ts'
import { openMesh, until } from '../e2e/meshes.ts'
import { installation } from '../support/programs.ts'
import { LAST_RELEASE, releasedPrograms } from './released.ts'

const released = await releasedPrograms()
/** The last release, with the version and the protocol of the one before it. */
const outdated = await installation(`before-${LAST_RELEASE}`, (directory) => {
  cpSync(dirname(released), directory, { recursive: true, verbatimSymlinks: true })
  const replace = (file: string, pattern: RegExp, text: string): void => {
    const before = readFileSync(join(directory, file), 'utf8')
    assert(pattern.test(before), `${file} lacks ${pattern}`)
    writeFileSync(join(directory, file), before.replace(pattern, text))
  }
  replace('package.json', /"version": "[^"]+"/, '"version": "0.7.0"')
  for (const file of ['dist/node/main.cjs', 'dist/cli/main.cjs'])
    replace(file, /(?<=PROTOCOL_VERSIONS=)\{.*?\}/, `{min:1,max:${RELEASED_PROTOCOL - 1}}`)
})

test('compat: this version has the protocol after that of the last release, and speaks both', () => {
  assert.deepEqual(PROTOCOL_VERSIONS, { min: RELEASED_PROTOCOL, max: RELEASED_PROTOCOL + 1 })
  const { version } = JSON.parse(readFileSync(join(released, '../package.json'), 'utf8'))
  assert.equal(OLDEST_PROGRAM, version)
})

test('compat: the status names an outdated node at the root, and below relays of both versions', async (t) => {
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
    `${name} has mesh 0.7.0, which is too old for mesh on ${at}: upgrade ${name}`
  assert.deepEqual(
    problems.map((text) => text.replace(/for mesh \S+/, 'for mesh')).toSorted(),
    [
      told(direct.file.peerId, 'root'),
      told(belowRelay.file.peerId, 'relay'),
      told('c', 'root'),
    ].toSorted(),
  )
  const status = await run(join(outdated, 'bin/mesh'), ['status'], { env: mesh.desk(direct).env })
  assert.match(status.stdout, /too old for mesh/)
})
