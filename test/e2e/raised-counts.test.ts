/** Real workers raise the job count of a package that is mostly compiles, and repeat it if its tests overload them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacksSandbox } from '../support/namespaces.ts'
import { lacks } from '../support/needs.ts'
import { makeFakeCompiler } from '../worker/throttle/fake-compilers.ts'
import { openMesh, type Desk, type Mesh } from './meshes.ts'
import { openNix } from './nix/nix.ts'

const OPTIONS = { skip: lacks('cc') || lacksSandbox() }

async function openFarm(mesh: Mesh): Promise<Desk> {
  const root = await mesh.start({ name: 'one', role: 'root,worker,store', cpus: 1 })
  await mesh.start({ name: 'two', role: 'worker', parents: [root], cpus: 1 })
  const desk = mesh.desk(root)
  await desk.untilReady('one', 'two')
  return desk
}

test(
  'raised counts: a package learns its count from its compiles, and from its tests',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = await openFarm(mesh)
    makeFakeCompiler(desk.directory)
    const submit = async (name: string, script: string) => {
      const job = {
        builder: '/bin/sh',
        args: ['-c', `cp $program cc1; cp $program suite; ${script}; echo $MESH_JOBS > $out`],
        inputs: { program: { path: 'cc1' } },
        needs: { cpus: { max: 64, jobs: 'max' } },
      }
      const graph = desk.write('g.json', JSON.stringify({ mesh: 1, derivation: { [name]: job } }))
      const { stderr } = await desk.mesh('submit', graph)
      const { attempts } = await desk.job(name)
      return {
        stderr,
        attempts: attempts.map(({ state, measured }) => `${state} ${measured?.parallel?.jobs}`),
      }
    }
    assert.deepEqual((await submit('app-1.0', 'CPU_MS=6500 ./cc1 a')).attempts, ['done 1'])
    assert.deepEqual((await submit('app-1.1', 'exit 1')).attempts, ['failed 2'])

    const tests = `if [ $MESH_JOBS = 2 ]; then CPU_MS=4000 ./suite a & CPU_MS=4000 ./suite b; exit 1; fi; CPU_MS=6500 ./cc1 a`
    const { attempts, stderr } = await submit('app-1.2', tests)
    assert.deepEqual(attempts, ['failed 2', 'done 1'])
    assert.match(
      stderr.replaceAll(/\s+/g, ' '),
      /app-1.2 failed after a job count of 2 had overloaded \w+, and is tried again/,
    )
    assert.deepEqual((await submit('app-1.3', 'true')).attempts, ['done 1'])
  },
)

test(
  'raised counts: a Nix derivation with big-parallel gets one at once @tools',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    const nix = openNix(t, mesh.directory)
    if (nix === undefined) return
    const desk = await openFarm(mesh)
    const paths = await nix.lines(
      ...['nix-instantiate', '-E'],
      `with import ./prelude.nix; let cores = "echo $NIX_BUILD_CORES > $out"; in
    [ (mk "plain" { } cores) (mk "big" { requiredSystemFeatures = [ "big-parallel" ]; } cores) ]`,
    )
    const { code, stderr } = await desk.mesh('submit', ...paths.map((path) => nix.root + path))
    assert.equal(code, 0, stderr)
    assert.deepEqual([desk.read('result/plain'), desk.read('result/big')], ['1\n', '2\n'])
  },
)
