/** Tests an IPv6-only mesh, from the documented setup commands to a build and its output. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Workplace } from '../cli/mesh-process.ts'
import { starFor } from '../support/netns.ts'
import { openMesh, submitted } from './meshes.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'

const GRAPH = `mesh = 1
[derivation.loud]
builder = "/bin/sh"
args = ["-c", 'tr a-z A-Z < $src > $out']
inputs.src = { path = "./src" }
`

test('ipv6: machines join with a token and build for each other, and users log in', async (t) => {
  const star = starFor(t, 2, 'ipv6')
  if (star === undefined) return
  await using mesh = await openMesh(t)
  const root = await startRoot(mesh, { name: 'root', role: 'root,store', within: star.atHub })
  const atRoot = mesh.desk(root)
  const tokenFor = async (role: string): Promise<string> => {
    const made = await atRoot.mesh('token', 'create', '--quiet', '--role', role)
    assert.equal(made.code, 0, made.stderr)
    return made.stdout.trim()
  }
  await joinHost(mesh, root, { name: 'far', within: star.at(0) })
  await atRoot.untilReady('far')

  using person = new Workplace()
  person.launcher = star.at(1)
  const login = await person.mesh('login', await tokenFor('client'))
  assert.equal(login.code, 0, login.stderr)
  assert.match(login.stderr, /at https:\/\/\[fd00:231:/)
  const text = 'quiet\n'.repeat(200_000)
  person.write('src', text)
  person.write('graph.mesh.toml', GRAPH)
  const built = await person.mesh('submit', 'graph.mesh.toml', '--json')
  assert.equal(built.code, 0, built.stderr)
  assert.equal(submitted(built).jobs.built, 1)
  const cid = submitted(built).outputs['loud']?.['out']?.cid ?? ''
  const got = await person.mesh('cat', cid)
  assert.deepEqual([got.code, got.stdout === text.toUpperCase()], [0, true], got.stderr)
})
