/** A root that has Node for both architectures serves the single file to both. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { MeshError } from '../../../../src/base/errors.ts'
import { NODEJS_BINARY_PATHS, UNBUNDLED_PACKAGES } from '../../../../src/install/installation.ts'
import { MeshExecutables, scriptOfError } from '../../../../src/node/api/web/mesh-executables.ts'
import { temporaryDirectory } from '../../../store/support.ts'

/** Creates a small installation of the published package, which is also the data directory. */
function openExecutables(root: string, ...others: readonly string[]): MeshExecutables {
  const manifests = UNBUNDLED_PACKAGES.map((name) => `node_modules/${name}/package.json`)
  const programs = ['dist/node/main.js', ...Object.values(NODEJS_BINARY_PATHS)]
  for (const path of ['package.json', ...manifests, ...programs, ...others]) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), '{}')
  }
  return new MeshExecutables({ data: root, version: '1', root })
}

async function platformFor(executables: MeshExecutables, machine: string): Promise<string> {
  const { path } = await executables.find(machine)
  return /linux-\w+/.exec(readFileSync(path, 'latin1'))?.[0] ?? ''
}

test('mesh-executables: packing one architecture keeps the file of the other', async () => {
  using root = temporaryDirectory()
  const executables = openExecutables(root.path, 'programs/own-x64.new')
  assert.equal(await platformFor(executables, 'x86_64'), 'linux-x64')
  assert.equal(await platformFor(executables, 'aarch64'), 'linux-arm64')
  assert.deepEqual(readdirSync(join(root.path, 'programs')).toSorted(), ['own-arm64', 'own-x64'])
  assert.equal(await platformFor(executables, 'x86_64'), 'linux-x64')
})

test('mesh-executables: packing one architecture keeps the draft of the other', async () => {
  using root = temporaryDirectory()
  await openExecutables(root.path, 'programs/own-arm64.new').find('x86_64')
  assert(readdirSync(join(root.path, 'programs')).includes('own-arm64.new'))
})

test('mesh-executables: overlapping downloads succeed, also after the files were deleted', async () => {
  using root = temporaryDirectory()
  const executables = openExecutables(root.path)
  const machines = ['x86_64', 'aarch64', 'x86_64']
  for (let round = 0; round < 2; round++) {
    const platforms = await Promise.all(machines.map((one) => platformFor(executables, one)))
    assert.deepEqual(platforms, ['linux-x64', 'linux-arm64', 'linux-x64'])
    rmSync(join(root.path, 'programs'), { recursive: true })
  }
})

test("mesh-executables: an operator's file is served only for its architecture and this version", async () => {
  using root = temporaryDirectory()
  const executables = openExecutables(root.path, 'programs/mesh-linux-x64')
  rmSync(join(root.path, NODEJS_BINARY_PATHS.arm64))
  const given = join(root.path, 'programs/mesh-linux-arm64')
  const command = `npm run package:file -- ${given} arm64`
  assert.deepEqual(await executables.missing(), [
    { machine: 'aarch64', reason: 'the root has no mesh 1 for aarch64', command },
  ])
  for (const said of ['0.5.0 for linux-arm64', '1 for linux-x64']) {
    writeFileSync(given, `#!/bin/sh\n# mesh ${said}: all in one\n`)
    const error: unknown = await executables.find('aarch64').catch((thrown: unknown) => thrown)
    assert(error instanceof MeshError)
    const { status, stderr } = spawnSync('sh', { input: scriptOfError(error), encoding: 'utf8' })
    assert.equal(status, 5)
    assert(
      stderr.includes(`is mesh ${said.replace('linux-', '')}\n`) && stderr.includes(command),
      stderr,
    )
  }
  writeFileSync(given, '#!/bin/sh\n# mesh 1 for linux-arm64: all in one\n')
  assert.deepEqual(
    [(await executables.find('aarch64')).path, await executables.missing()],
    [given, []],
  )
  assert.match((await executables.find('x86_64')).path, /own-x64$/)
})
