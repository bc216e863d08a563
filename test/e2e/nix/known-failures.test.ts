/** `mesh submit --skip-failed` does not repeat a build whose builder has failed lately. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openMesh } from '../meshes.ts'
import { printed } from '../roots/several-roots.ts'
import { Contents } from './contents.ts'
import { openNix } from './nix.ts'

test('nix: known failures', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const options = { name: 'one', role: 'root,worker,store', isProcess: true }
  const node = await mesh.start(options)
  const desk = mesh.desk(node)
  const own = new Contents(nix, 'known')
  const SKIP = ['--skip-failed', '1h']
  const failure = async (name: string, ...args: string[]) => {
    const { code, stdout } = await own.submit(desk, name, ...args)
    assert.equal(code, 1, stdout)
    return JSON.parse(stdout.trim().split('\n').at(-1) ?? '').failures[0]
  }
  const codeOf = async (name: string, ...args: string[]) => (await failure(name, ...args)).code

  await t.test('a failure counts only with the option, and within its time', async () => {
    assert.equal(await codeOf('broken', ...SKIP), 'MESH0401')
    assert.equal(await codeOf('broken'), 'MESH0401')
    assert.equal(await codeOf('broken', '--skip-failed', '1ms'), 'MESH0401')
    const { code, job, logTail } = await failure('above', ...SKIP)
    assert.deepEqual([code, logTail.trim()], ['MESH0410', 'the compiler says no'])
    assert.equal((await desk.job('known-broken')).attempts.length, 0)
    assert.match(await printed(desk, 'logs', job), /the compiler says no/)
  })

  await t.test('failures of machines, downloads and time limits never count', async () => {
    for (const [name, code, ...args] of [
      ['killed', 'MESH0401'],
      ['diskFull', 'MESH0401'],
      ['download', 'MESH0401'],
      ['silent', 'MESH0402', '--timeout', '1'],
    ] as const)
      for (const round of [1, 2])
        assert.equal(await codeOf(name, ...SKIP, ...args), code, `${name}, round ${round}`)
  })

  await t.test('a failure is known after kill -9, and a retry builds', async () => {
    await node.kill()
    await mesh.start(options)
    const { code, job } = await failure('broken', ...SKIP)
    assert.equal(code, 'MESH0410')
    await printed(desk, 'retry', job)
    const { failures } = await desk.untilRequest('the end', ({ state }) => state === 'failed')
    assert.equal(failures[0]?.code, 'MESH0401')
  })
})
