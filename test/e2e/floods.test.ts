/** Tests that other users' builds finish while a member with a valid certificate runs one flood after another. */
import assert from 'node:assert/strict'
import { fork, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { residentBytes } from '../../bench/support/processes.ts'
import { lastJson } from '../../scripts/cluster.ts'
import { FLOODS } from '../hostile/floods.ts'
import { openMesh, startPair, submitted, type Daemon, type Mesh } from './meshes.ts'

/** The limit on the root's memory growth. Without bounds on its input, the root reaches this within seconds. */
const GROWTH_BYTES_MAX = 1024 ** 3

const graph = (name: string): string => `mesh = 1
[derivation.first]
builder = "/bin/sh"
args = ["-c", 'echo "${name}" > $out']
sealed = false
[derivation.second]
builder = "/bin/sh"
args = ["-c", 'cat "$first" "$first" > $out']
inputs = { first = { output = "first.out" } }
sealed = false
`

async function hostileMember(mesh: Mesh, root: Daemon): Promise<ChildProcess & Disposable> {
  const order = ['token', 'create', '--role', 'worker,client', '--uses', '1000', '--json']
  const { token } = z
    .looseObject({ token: z.string() })
    .parse(lastJson(await mesh.mesh(root, order)))
  const child = fork(join(import.meta.dirname, '../hostile/main.ts'), [token])
  return Object.assign(child, { [Symbol.dispose]: () => void child.kill('SIGKILL') })
}

test('floods: builds continue during floods from a hostile member, and the root stays up with bounded memory', async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root', isProcess: true })
  const { desk } = await startPair(mesh, root, { cpus: 1 })
  using member = await hostileMember(mesh, root)
  const startBytes = residentBytes(root.pid)
  for (const name of Object.keys(FLOODS)) {
    member.send(name)
    await once(member, 'message')
    const file = desk.write('graph.mesh.toml', graph(name))
    const { state, jobs } = submitted(await desk.mesh('submit', '--json', file, '-o', name))
    assert.deepEqual([state, jobs.built], ['done', 2], name)
    assert.equal(desk.read(`${name}/second`), `${name}\n${name}\n`)
    const grownBytes = residentBytes(root.pid) - startBytes
    assert(grownBytes < GROWTH_BYTES_MAX, `${name}: the root has ${grownBytes} bytes more`)
  }
  const nodes = await desk.untilReady('w1')
  assert.equal(nodes.length, 1)
})
