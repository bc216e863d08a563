/** Even a member who may supply store paths is not believed, and what is withdrawn is gone. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { DroppedPaths } from '../../../src/wire/jobs/nix-object-messages.ts'
import { RevokeResponse } from '../../../src/wire/api/members.ts'
import { thisSystem } from '../../../src/client/submit/submission.ts'
import { MESH_SERVE } from '../../support/programs.ts'
import { send } from '../caches/cache-client.ts'
import { openMesh, until } from '../meshes.ts'
import { make, openUpstream, signedForGuix } from './archives.ts'
import { Contents, servedBy } from './contents.ts'
import { Nix, openNix } from './nix.ts'
import { fileObject, Liar, logIn, poison, startFarm, whyOf, type FileObject } from './supply.ts'

test('nix: no claim is believed, and a withdrawn content is gone', async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const own = openNix(t, join(mesh.directory, 'own'), { 'netrc-file': netrc })
  if (own === undefined) return
  const clean = new Nix(join(mesh.directory, 'clean'))
  const { root, ci, member, operator } = await startFarm(mesh)
  const ann = await member('ann', '--supply')
  const [desk, team, liar] = [mesh.desk(ann), mesh.desk(ci), new Liar(ann)]
  logIn(netrc, ann)
  const importOf = async (object: FileObject) =>
    liar.submit(desk, await liar.downloadOf(object.path, object))

  await t.test('neither another name nor a false hash replaces a built path', async () => {
    const theirs = new Contents(clean, 'first')
    const [, text] = await theirs.lines(team, 'left')
    const path = await theirs.path('random')
    const served = await servedBy(root, path)
    const namesake = await fileObject(`/nix/store/${hashPartOfPath(path)}-x`, 'poison\n')
    assert.match(await importOf(namesake), new RegExp(`MESH0214.*has the hash part of ${path}`))
    assert.equal(await liar.upload(namesake), 'MESH0214')
    const { nar } = await fileObject(path, `${text}\n`)
    assert.equal(nar.sha256, served)
    const disguised = { ...(await fileObject(path, 'poison\n')), nar }
    assert.equal(await liar.upload(disguised), 'discarded')
    assert.match(await importOf(disguised), /"state":"done"/)
    assert.equal((await theirs.lines(team, 'right'))[1], text)
    assert.equal(await servedBy(ci, path), served)
  })

  await t.test('the root computes the hash and the references of a new path', async () => {
    const theirs = new Contents(clean, 'new')
    const [path, other] = [await theirs.path('random'), await theirs.path('tool')]
    const object = await fileObject(path, 'poison\n')
    const disguised = { ...object, nar: (await fileObject(path, 'honest\n')).nar }
    assert.equal(await liar.upload(disguised), 'MESH0214')
    assert.match(await importOf(disguised), /MESH0214.*has the NAR hash/)
    assert.equal(await liar.upload({ ...object, references: [other] }), 'MESH0214')
    const contentAddress = `fixed:r:sha256:${'0'.repeat(52)}`
    assert.equal(await liar.upload(object, { signatures: [], contentAddress }), 'MESH0214')
    assert.equal(await whyOf(team, path), undefined)
  })

  await t.test('a source disproves other files under its path', async () => {
    const theirs = new Contents(clean, 'proof')
    const source = JSON.parse(
      (
        await clean.lines(
          'nix-instantiate',
          '--eval',
          '--read-write-mode',
          'contents.nix',
          '--argstr',
          'tag',
          'proof',
          '-A',
          'source',
        )
      ).join(),
    )
    assert.equal(await liar.upload(await fileObject(source, 'poison\n')), 'taken')
    assert.deepEqual(await theirs.lines(team, 'reader'), ['proof'])
    assert.equal((await whyOf(team, source))?.origin?.kind, 'addressed')
    assert.equal(await liar.upload(await fileObject(source, 'poison\n')), 'discarded')
    assert.match((await operator.mesh('audit')).stdout, new RegExp(`nix replace +${source}`))
  })

  await t.test("a cached job of one's own does not open the log of another", async () => {
    const [mine, theirs] = [new Contents(own, 'mine'), new Contents(clean, 'secret')]
    await theirs.submit(team, 'broken')
    const where = await theirs.drv('broken')
    const object = await fileObject(await mine.path('random'), 'anything')
    const job = await liar.downloadOf(object.path, object)
    await liar.submit(desk, job)
    assert.match(await liar.submit(desk, { ...job, where }), /"cached":1/)
    const logAt = ({ file }: typeof ann) =>
      send(`http://mesh/nix/log/${where.split('/').at(-1)}`, { socketPath: file.socket })
    assert.match(String((await logAt(ci)).body), /the compiler says no/)
    const denied = await logAt(ann)
    assert.equal(denied.status, 403)
    assert.match(String(denied.body), /trust\.open-logs = true/)
    assert.match(
      (await desk.mesh('logs', (await team.job('secret-broken')).id)).stderr,
      /trust\.open-logs = true/,
    )
  })

  await t.test('the URL of an upload ends with its path', async () => {
    const mine = new Contents(own, 'url')
    const path = await poison(mine)
    const cache = `${ann.file.http}/nix`
    await own.lines('nix', 'copy', '--to', cache, path)
    // Nix takes the URL from its own record of the upload.
    const fetchAgain = async (): Promise<number> => {
      await own.lines('nix-store', '--delete', path)
      return (await own.run('nix', ['copy', '--no-check-sigs', '--from', cache, path])).code
    }
    assert.equal(await fetchAgain(), 0)
    assert.equal((await operator.mesh('drop', path)).code, 0)
    assert.notEqual(await fetchAgain(), 0)
    assert.match(
      (await team.mesh('why', path)).stdout,
      /supplied by ann\/local.*state +dropped at/s,
    )
  })

  await t.test(
    'a drop names what was built from the path, and an option drops that too',
    async () => {
      const theirs = new Contents(clean, 'chain')
      await theirs.lines(team, 'both')
      await theirs.lines(team, 'product')
      const [random = '', left, right, both, tool = '', product] = await Promise.all(
        ['random', 'left', 'right', 'both', 'tool', 'product'].map((name) => theirs.path(name)),
      )
      // `product` does not refer to its tool.
      const { stdout } = await operator.mesh('drop', tool)
      assert.match(
        stdout,
        new RegExp(
          `still served.*\n  ${product}\nto drop it too: mesh drop ${tool} --dependents\n`,
        ),
      )
      const answer = DroppedPaths.parse(
        JSON.parse((await operator.mesh('drop', '--json', '--dependents', random)).stdout),
      )
      assert.deepEqual(
        answer.dropped.toSorted(),
        [random, left, right, both].map(String).toSorted(),
      )
      assert.equal(await servedBy(ci, both ?? ''), undefined)
      assert.match(
        (await operator.mesh('drop', '--dependents')).stdout,
        new RegExp(`dropped ${product}`),
      )
    },
  )

  await t.test('a revocation drops what the member has supplied since its date', async () => {
    const [early, mine, theirs] = [
      new Contents(own, 'early'),
      new Contents(own, 'late'),
      new Contents(clean, 'late'),
    ]
    const before = await poison(early)
    await early.lines(desk, 'left')
    const since = (await whyOf(team, await early.path('left')))?.origin?.atWall ?? assert.fail()
    const path = await poison(mine)
    assert.equal((await mine.lines(desk, 'left'))[1], 'poison')
    assert.equal((await theirs.lines(team, 'right'))[1], 'poison')
    // A remote builder gets no derivations of the inputs, so its outputs have no proof.
    const builders = `ssh://localhost?remote-program=${MESH_SERVE} ${thisSystem()}`
    const remote = await own.run(
      'nix-store',
      ['-r', '-j0', '--builders', builders, await mine.drv('tool')],
      { MESH_SOCKET: ann.file.socket },
    )
    assert.equal(remote.code, 0, remote.stderr)
    const tool = await mine.path('tool')
    const listed = (await operator.mesh('audit', 'paths', '--user', 'ann', '-n', '2')).stdout
    assert.match(
      listed,
      new RegExp(`ann/local +a job +${tool}\n.*ann/local +files +${path}\nand \\d+ more`),
    )
    assert.match(
      (await operator.mesh('audit')).stdout,
      new RegExp(`ann/local +nix supply +${path}`),
    )

    const words = ['nodes', 'revoke', 'ann', '--since', new Date(since + 1).toISOString(), '--json']
    const { paths } = RevokeResponse.parse(JSON.parse((await operator.mesh(...words)).stdout))
    const made = [await mine.path('left'), await mine.path('right')].toSorted()
    assert.deepEqual(
      [paths?.dropped.toSorted(), paths?.dependents?.toSorted()],
      [[path, tool].toSorted(), made],
    )
    assert.equal(await servedBy(ci, path), undefined)
    assert.notEqual(await servedBy(ci, before), undefined)
    await operator.mesh(...words, '--dependents')
    assert.notEqual((await theirs.lines(team, 'right'))[1], 'poison')
    assert.doesNotMatch(
      readFileSync(join(team.directory, 'late-right/late-right'), 'utf8'),
      /poison/,
    )
  })
})

for (const store of ['nix', 'gnu'])
  test(`nix: what only a removed key has signed in /${store}/store is gone`, async (t) => {
    await using mesh = await openMesh(t)
    const pathOf = (digit: string): string => `/${store}/store/${digit.repeat(32)}-it`
    const [passed, fetched] = [
      await make('gzip', 50_000, pathOf('1')),
      await make('gzip', 50_000, pathOf('2')),
    ]
    using upstream = await openUpstream(
      [passed, fetched].map((one) => (store === 'nix' ? one : signedForGuix(one))),
    )
    const { root, ofRoot, laptop, operator } = await startFarm(mesh, upstream.options.args)
    const cache = store === 'nix' ? 'nix' : 'guix'
    const statusOf = async ({ file }: typeof root, { info }: typeof passed): Promise<number> => {
      const response = await fetch(`${file.http}/${cache}/${hashPartOfPath(info.path)}.narinfo`)
      const [, url] = /^URL: (.*)$/m.exec(await response.text()) ?? []
      if (url !== undefined) await (await fetch(`${file.http}/${cache}/${url}`)).bytes()
      return response.status
    }
    assert.equal(await statusOf(root, passed), 200)
    const liar = new Liar(laptop)
    const { text } = await new Liar(root).call('POST', '/api/nix/objects', {
      paths: [fetched.info.path],
    })
    const job = await liar.downloadOf(fetched.info.path, JSON.parse(text).objects[0].info)
    assert.match(await liar.submit(mesh.desk(laptop), job), /"state":"done"/)
    assert.equal((await whyOf(operator, fetched.info.path))?.origin?.kind, 'signed')

    await root.stop()
    const again = await mesh.start({ ...ofRoot, args: upstream.options.args })
    assert.deepEqual([await statusOf(again, passed), await statusOf(again, fetched)], [200, 200])
    await again.stop()
    const without = await mesh.start(ofRoot)
    assert.deepEqual(
      [await statusOf(without, passed), await statusOf(without, fetched)],
      [404, 404],
    )
    await until(
      'the drop',
      async () =>
        /remove key.*1 store path dropped/.exec((await operator.mesh('audit')).stdout)?.[0],
    )
  })
