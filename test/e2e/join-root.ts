/** Makes a node a member with a certificate. A node that is merely started below the root, on loopback, has all rights. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import { MESH_NODE } from '../support/programs.ts'
import type { Daemon, Mesh } from './meshes.ts'

/** Afterwards the node is started by its name alone. */
export async function joinRoot(
  mesh: Mesh,
  root: Daemon,
  {
    name,
    role,
    within = [],
    flags = [],
  }: {
    readonly name: string
    readonly role: string
    readonly within?: readonly string[]
    readonly flags?: readonly string[]
  },
): Promise<void> {
  const token = await mesh.desk(root).mesh('token', 'create', '--quiet', '--role', role, ...flags)
  assert.equal(token.code, 0, token.stderr)
  const [program, ...words] = [...within, MESH_NODE]
  const data = join(mesh.directory, name)
  const joined = await run(program, [
    ...words,
    'join',
    '--data',
    data,
    '--name',
    name,
    token.stdout.trim(),
  ])
  assert.equal(joined.code, 0, joined.stderr)
}
