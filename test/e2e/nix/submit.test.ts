/** Derivations of Nix on workers without Nix: their outputs are what Nix itself builds. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh, problem, submitted } from '../meshes.ts'
import { lacksNix, openNix } from './nix.ts'

test('nix: derivations on one node', { skip: lacksNix() }, async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })

  await t.test('nix: outputs have the hashes and references that Nix finds', async (sub) => {
    // Match upstream Nix. Debian's Nix gives builds no /bin/sh.
    const nix = openNix(sub, join(mesh.directory, 'graph'), {
      'sandbox-paths': '/bin/sh=/bin/busybox',
    })
    if (nix === undefined) return
    const derivations = await nix.instantiate('graph.nix')
    const desk = mesh.desk(node)
    const files = [...derivations.values()].map((path) => nix.root + path)
    const told = submitted(await desk.mesh('submit', ...files, '--json', '--progress', 'quiet'))
    assert.equal(told.jobs.failed, 0)
    await nix.lines('nix-store', '-r', ...derivations.values())
    let count = 0
    for (const outputs of Object.values(told.outputs))
      for (const { cid } of Object.values(outputs)) {
        const listed = (await desk.mesh('cat', `${cid}/registration`)).stdout.split('\n')
        while (listed.length > 1) {
          const [path = '', hash, , , references] = listed.splice(0, 5)
          const found = listed.splice(0, Number(references))
          // Nix answers for the output of a derivation. The output of `recipes` has the references of one.
          if (path.endsWith('.drv')) continue
          const known = await nix.known(path)
          assert.deepEqual(
            { path, hash, found },
            { path, hash: known.hash, found: known.references.toSorted() },
          )
          count++
        }
      }
    assert(count > 15, `${count} objects were compared`)
    // The result directory contains the store object itself.
    assert.equal(readFileSync(join(desk.directory, 'result/flat.txt'), 'utf8'), 'hello world\n')
    assert.match(
      readFileSync(join(desk.directory, 'result/lib-1.0.dev/h'), 'utf8'),
      /^see \/nix\/store\//,
    )
    // An existing output is looked up instead of built, so its inputs are not needed.
    const again = submitted(
      await desk.mesh('submit', files.at(-1) ?? '', '--json', '--progress', 'quiet'),
    )
    assert.deepEqual(again.jobs, { built: 1, cached: 0, failed: 0, cancelled: 0 })
  })

  await t.test('nix: builds that Nix refuses fail for the same reasons', async (sub) => {
    const nix = openNix(sub, join(mesh.directory, 'refused'))
    if (nix === undefined) return
    const derivations = await nix.instantiate('refused.nix')
    const desk = mesh.desk(node)
    const files = [...derivations.values()].map((path) => nix.root + path)
    const ended = await desk.mesh('submit', ...files, '-k', '--json', '--progress', 'quiet')
    const { failures } = submitted(ended)
    assert.match((await desk.request())?.name ?? '', /^\w+ and 9 more$/)
    const expected: Record<string, [string, RegExp]> = {
      exits: ['MESH0401', /exit 3/],
      nothing: ['MESH0403', /did not create \$out/],
      circle: ['MESH0408', /in a circle/],
      wrong: [
        'MESH0407',
        /specified: sha256-qUiQTy8PR5uPgZdpSzAYSw0u0cHNKh7A\+4XSmaGSpEc=\n +got: +sha256-[\w+/]{43}=$/,
      ],
      refers: ['MESH0408', /allowedReferences forbids/],
      large: ['MESH0408', /its maxClosureSize is 1000/],
      program: ['MESH0407', /is executable/],
      fifo: ['MESH0408', /pipe/],
      builder: ['MESH0406', /no\/such/],
      forbidden: ['MESH0408', /allowedReferences forbids/],
    }
    assert.deepEqual(failures.map(({ name }) => name).toSorted(), Object.keys(expected).toSorted())
    for (const { name, code, message } of failures) {
      const [wanted = '', pattern = /$/] = expected[name] ?? []
      assert.equal(code, wanted, message)
      assert.match(message, pattern)
    }
    for (const path of derivations.values())
      assert.notEqual((await nix.run('nix-store', ['-r', path])).code, 0, path)
  })

  await t.test(
    'nix: a derivation that was changed is refused before anything is built',
    async (sub) => {
      const nix = openNix(sub, join(mesh.directory, 'changed'))
      if (nix === undefined) return
      const path = nix.root + ((await nix.instantiate('refused.nix')).get('builder') ?? '')
      const desk = mesh.desk(node)
      // A copy outside the store also works, and its output paths are verified too.
      const copy = desk.write('copy.drv', readFileSync(path))
      assert.equal((await desk.mesh('submit', copy, '--progress', 'quiet')).code, 1)
      writeFileSync(copy, readFileSync(path, 'utf8').replace('/no/such', '/bin/true'))
      const refused = problem(await desk.mesh('submit', copy, '--json', '--progress', 'quiet'))
      assert.equal(refused.code, 'MESH0203')
      assert.match(refused.message, /its output "out" would be/)
    },
  )

  await t.test('nix: workers run download-only derivations', async (sub) => {
    const nix = openNix(sub, join(mesh.directory, 'downloads'))
    if (nix === undefined) return
    const tree = join(mesh.directory, 'tree')
    mkdirSync(tree)
    writeFileSync(join(tree, 'f'), 'a\n')
    const archive = execFileSync('sh', ['-c', 'nix-store --dump "$0" | xz', tree])
    await using server = createServer((request, response) => {
      response.end(request.url?.endsWith('.nar.xz') === true ? archive : 'hello world\n')
    }).listen(0, '127.0.0.1')
    await once(server, 'listening')
    const address = server.address()
    const port = typeof address === 'object' ? address?.port : undefined
    const derivations = await nix.instantiate(
      'downloads.nix',
      '--argstr',
      'url',
      `http://127.0.0.1:${port}`,
    )
    const desk = mesh.desk(node)
    const files = [...derivations.values()].map((path) => nix.root + path)
    const { failures } = submitted(
      await desk.mesh('submit', '-k', ...files, '--json', '--progress', 'quiet'),
    )
    assert.deepEqual(Object.fromEntries(failures.map(({ name, code }) => [name, code])), {
      wrong: 'MESH0407',
      'garbled.xz': 'MESH0407',
    })
    const again = files.filter((file) => !/-(?:wrong|garbled.xz).drv$/.test(file))
    assert.equal((await desk.mesh('submit', ...again, '--progress', 'quiet')).code, 0)
    assert.equal(readFileSync(join(desk.directory, 'result/tree.nar.xz/f'), 'utf8'), 'a\n')
    assert.equal(statSync(join(desk.directory, 'result/tool')).mode & 0o111, 0o111)
  })
})

test("nix: differences between two nodes' outputs are reported per file", async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const [derivation = ''] = await nix.lines('nix-instantiate', 'random.nix')
  // An existing output is no reason to skip the comparison.
  await nix.lines('nix-store', '-r', derivation)
  const root = await mesh.start({ name: 'one', role: 'root,worker,store' })
  await mesh.start({ name: 'two', role: 'worker,store', parents: [root] })
  const desk = mesh.desk(root)
  await desk.untilReady('one', 'two')
  const args = ['submit', '--verify', '2', nix.root + derivation, '--progress', 'quiet']
  const { code, stderr } = await desk.mesh(...args)
  assert.equal(code, 3, stderr)
  const { stdout } = await desk.mesh('diff', 'random')
  assert.match(stdout, /-random\/bytes/)
})
