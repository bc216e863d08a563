/** `mesh backup` of a running root, and `mesh-node restore` on a fresh machine. */
import assert from 'node:assert/strict'
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { generateIdentity, generateX25519Identity, identityToRecipient } from 'age-encryption'
import { run } from '../../../scripts/cluster.ts'
import { MESH_NODE } from '../../support/programs.ts'
import { order } from '../caches/cache-client.ts'
import { joinRoot } from '../join-root.ts'
import { openMesh, problem } from '../meshes.ts'
import { printed, SeveralRoots } from './several-roots.ts'

test('backup: a restored root has its members, secrets and queue', async (t) => {
  await using mesh = await openMesh(t)
  const roots = new SeveralRoots(mesh)
  const root = await roots.start('root')
  await joinRoot(mesh, root, { name: 'w1', role: 'worker,store,operator' })
  const w1 = await mesh.start({ name: 'w1', cpus: 1 })
  const [desk, member] = [mesh.desk(root), mesh.desk(w1)]
  await desk.untilReady('w1')
  await order(root, 'secrets/upload', { tag: 'ci', value: 'YQ==', users: [] })
  await printed(desk, 'drain', 'w1')
  const graph = desk.write(
    'a.mesh.toml',
    `mesh = 1\n[derivation.a]\nbuilder = "/bin/sh"\nargs = ["-c", 'echo a > $out']\n`,
  )
  await printed(desk, 'submit', '--detach', graph)

  const [identity, postQuantum] = [await generateX25519Identity(), await generateIdentity()]
  const key = desk.write('key.txt', `# made by age-keygen\r\n${identity}\r\n`)
  const at = (name: string): string => join(desk.directory, name)
  await printed(desk, 'backup', 'plain')
  const toClassic = ['--encrypt-to', await identityToRecipient(identity)]
  const toPostQuantum = ['--encrypt-to', await identityToRecipient(postQuantum)]
  await printed(desk, 'backup', 'sealed', ...toClassic)
  await printed(desk, 'backup', 'post-quantum', ...toPostQuantum)
  const mixed = await desk.mesh('backup', '--json', 'mixed', ...toClassic, ...toPostQuantum)
  assert.equal(problem(mixed).code, 'MESH0002')
  assert.match(mixed.stdout, /mix post-quantum and classic/)
  assert(!existsSync(at('mixed')))
  assert.equal(statSync(at('plain')).mode & 0o777, 0o600)
  assert.equal(problem(await member.mesh('backup', '--json', 'file')).code, 'MESH0604')
  assert.equal(
    problem(await desk.mesh('backup', '--json', 'plain', '--encrypt-to', 'nobody')).code,
    'MESH0002',
  )
  assert.deepEqual(
    readdirSync(member.directory).filter((name) => name.startsWith('file')),
    [],
  )

  await roots.kill('root')
  rmSync(root.directory, { recursive: true })
  const restore = (...args: readonly string[]) =>
    run(MESH_NODE, ['restore', '--data', root.directory, ...args], { cwd: desk.directory })
  const whole = readFileSync(at('plain'))
  writeFileSync(at('cut'), whole.subarray(0, -9))
  writeFileSync(at('flipped'), whole.with(whole.length - 6, (whole.at(-6) ?? 0) ^ 1))
  writeFileSync(at('newer'), 'mesh backup 2\nof another format')
  const other = desk.write('other.txt', postQuantum)
  for (const [args, reason] of [
    [['cut'], /backup is damaged/],
    [['flipped'], /backup is damaged/],
    [['newer'], /newer version/],
    [[graph], /no backup of mesh/],
    [['sealed'], /needs --identity/],
    [['sealed', '--identity', other], /no identity matched/],
  ] as const) {
    assert.match((await restore(...args)).stderr, reason)
    assert(!existsSync(join(root.directory, 'identity/key')), `${args[0]} leaves no root`)
  }
  const elsewhere = ['restore', '--data', at('elsewhere'), at('post-quantum'), '--identity', other]
  assert.match((await run(MESH_NODE, elsewhere)).stderr, /the root root is restored/)
  assert.match((await restore('sealed', '--identity', key)).stderr, /the root root is restored/)
  assert.match((await restore('plain')).stderr, /belongs to a node already/)

  await roots.start('root')
  assert.match(await printed(desk, 'secret', 'ls'), /^upload /m)
  await printed(desk, 'undrain', 'w1')
  await desk.untilRequest('done', ({ state }) => state === 'done')
})
