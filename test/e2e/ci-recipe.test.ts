/** The CI job of docs/compilers.md works as it stands, on runners that have a token and no node. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { Workplace } from '../cli/mesh-process.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { projectDirectory, shell, succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

const PAGE = readFileSync(join(import.meta.dirname, '../../docs/compilers.md'), 'utf8')
const [, RECIPE = ''] = /^## In CI$[^]*?^```sh\n([^]*?)^```$/m.exec(PAGE) ?? []
const SOURCE = 'int main() { int *none = nullptr; return none != nullptr; }'
const CHECKOUT = `rm -rf ./*
cat >CMakeLists.txt <<'END'
cmake_minimum_required(VERSION 3.18)
project(p CXX)
enable_testing()
add_executable(app app.cc)
add_test(NAME runs COMMAND app)
END
printf '%s\\n' "Checks: '-*,modernize-use-nullptr'" "WarningsAsErrors: '*'" >.clang-tidy
echo "$SOURCE" >app.cc`

test(
  'CI: the recipe builds, lints and tests on a worker, and fails with a finding or a test',
  { skip: lacks('bash', 'cmake', 'make', 'g++', 'clang-tidy') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root,store' })
    await startPair(mesh, root, { isSealed: true })
    const [, tokenArgs = ''] = /^## In CI$[^]*?`mesh (token create [^`]+)`/m.exec(PAGE) ?? []
    const created = await mesh.desk(root).mesh(...tokenArgs.split(' '))
    using checkout = projectDirectory()
    const runJob = async (source: string) => {
      using runner = new Workplace({ MESH_TOKEN: created.stdout.trim() })
      using _ = withWarmProcess(runner)
      delete runner.env['MESH_CC_LOCAL_CPUS']
      const place = { directory: checkout.path, env: runner.env }
      await succeeds(place, CHECKOUT, { SOURCE: source })
      return await shell(place, RECIPE)
    }
    const statsOf = (stderr: string) => stderr.replaceAll(/\s+/g, ' ')

    const first = await runJob(SOURCE)
    assert.equal(first.code, 0, first.stdout + first.stderr)
    assert.match(statsOf(first.stderr), /compiled on the mesh.*checked on the mesh.*1 test/)
    assert.match(first.stdout, /100% tests passed/)

    const second = await runJob(SOURCE)
    assert.equal(second.code, 0, second.stdout + second.stderr)
    assert.doesNotMatch(second.stderr, /checked (?:on the mesh|locally)/)

    const finding = await runJob(SOURCE.replace('= nullptr', '= 0'))
    assert.match(finding.stdout, /use nullptr/)
    assert.doesNotMatch(finding.stdout, /Test project/)
    assert.equal(finding.code, 1)

    const failing = await runJob(SOURCE.replace('!=', '=='))
    assert.match(failing.stderr, /failed: runs/)
    assert.equal(failing.code, 8)
    assert.doesNotMatch(readFileSync(`${root.directory}.log`, 'utf8'), /peer refused/)
  },
)
