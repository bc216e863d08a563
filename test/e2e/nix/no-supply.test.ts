/** A member who may build but not supply tries each route to the team's store paths, and then builds honestly. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { test } from 'node:test'
import { parseDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import {
  drvTextForWorker,
  EMPTY_IMAGE_TREE,
  NIX_BUILD_TIME_LIMITS,
  toMeshDerivation,
} from '../../../src/nix/graphs/mesh-derivation.ts'
import { printNarInfo } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath, sourceNixPath } from '../../../src/nix/encoding/store-path.ts'
import { GraphJson, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { order, send } from '../caches/cache-client.ts'
import { thisSystem } from '../../../src/client/submit/submission.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { MESH_SERVE } from '../../support/programs.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until, type Daemon } from '../meshes.ts'
import { make, openUpstream } from './archives.ts'
import { Contents, servedBy } from './contents.ts'
import { Nix, openNix } from './nix.ts'
import { fileObject, Liar, logIn, poison, startFarm, whyOf } from './supply.ts'

const storeAt = (scheme: string): string => `${scheme}://localhost?remote-program=${MESH_SERVE}`

test('nix: a member who may not supply', { skip: lacks('a newer Nix') }, async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const own = openNix(t, join(mesh.directory, 'own'), { 'netrc-file': netrc })
  if (own === undefined) return
  const clean = new Nix(join(mesh.directory, 'clean'))
  const { root, ofRoot, ci, laptop, member, operator } = await startFarm(mesh, [
    '--no-supply',
    'old-*',
  ])
  const [desk, team, liar] = [mesh.desk(laptop), mesh.desk(ci), new Liar(laptop)]
  logIn(netrc, laptop)
  const env = { MESH_SOCKET: laptop.file.socket, MESH_WARM: '0' }
  const newest = { ...env, PATH: `${NEWER_NIX}:${process.env['PATH']}` }
  const viaBuilder = (scheme: string, drv: string) =>
    ['-r', '-j0', '--builders', `${storeAt(scheme)} ${thisSystem()} - 100`, drv] as const
  /** Checks that neither a cache nor the team's next build has the poison. */
  const assertClean = async (tag: string): Promise<void> => {
    const theirs = new Contents(clean, tag)
    const { nar } = await fileObject('', 'poison\n')
    for (const node of [root, ci, laptop])
      assert.notEqual(await servedBy(node, await theirs.path('random')), nar.sha256)
    assert.match((await theirs.lines(team, 'right'))[1] ?? '', /^ [0-9a-f]{16}$/)
  }

  /** Checks that the laptop alone has the output that was built from the poison. */
  const assertPrivate = async (mine: Contents, tag: string): Promise<void> => {
    const left = await mine.path('left')
    assert.equal((await whyOf(desk, left))?.isPrivate, true)
    assert.equal(await whyOf(team, left), undefined)
    const info = await own.run(
      'nix',
      ['path-info', '--sigs', '--store', storeAt('ssh-ng'), left],
      env,
    )
    assert.equal(info.stdout.trim(), left)
    for (const node of [root, ci, laptop]) assert.equal(await servedBy(node, left), undefined)
    await assertClean(tag)
    assert.doesNotMatch((await new Contents(clean, tag).lines(team, 'left')).join(), /poison/)
  }

  await t.test('mesh submit takes what the local store has, for this member alone', async () => {
    const mine = new Contents(own, 'submit')
    const path = await poison(mine)
    const { code, stdout, stderr } = await mine.submit(desk, 'left')
    assert.equal(code, 0, stderr)
    assert.match(stdout + stderr, new RegExp(`${path} has no proof.*stay private`))
    assert.match(desk.read('submit-left/submit-left'), /poison/)
    assert.match((await desk.mesh('why', path)).stdout, /state +private: only your own builds/)
    await assertPrivate(mine, 'submit')
    assert.match((await desk.mesh('why', path)).stdout, /proof +the root has derived/)
  })

  await t.test('what the mesh builds from proven inputs is shared without a right', async () => {
    const mine = new Contents(own, 'proven')
    const info = await own.run('nix', ['store', 'info', '--store', storeAt('ssh-ng')], newest)
    assert.match(info.stderr, /Trusted: 0/)
    const built = await own.run('nix-store', viaBuilder('ssh-ng', await mine.drv('left')), newest)
    assert.equal(built.code, 0, built.stderr)
    assert.doesNotMatch(built.stderr, /private/)
    const left = await mine.path('left')
    assert.equal(await servedBy(ci, left), (await own.known(left)).hash)
    const signed = await own.run(
      'nix',
      ['path-info', '--sigs', '--store', storeAt('ssh-ng'), left],
      env,
    )
    assert.match(signed.stdout, /mesh-laptop-1:/)
  })

  for (const [tag, scheme, given] of [
    ['newest', 'ssh-ng', newest],
    ['old-ng', 'ssh-ng', env],
    ['old', 'ssh', env],
  ] as const)
    await t.test(`a remote builder builds from a local output: ${tag}`, async () => {
      const mine = new Contents(own, tag)
      await poison(mine)
      const built = await own.run('nix-store', viaBuilder(scheme, await mine.drv('left')), given)
      assert.equal(built.code, 0, built.stderr)
      assert.match(readFileSync(own.root + (await mine.path('left')), 'utf8'), /poison/)
      await assertPrivate(mine, tag)
    })

  await t.test('an old protocol proves only a fixed output, and repeats no build', async () => {
    const mine = new Contents(own, 'fixed')
    for (const [name, scheme, given, origin] of [
      ['fixed', 'ssh', env, 'built'],
      ['fixed512', 'ssh-ng', newest, 'addressed'],
    ] as const) {
      const built = await own.run('nix-store', viaBuilder(scheme, await mine.drv(name)), given)
      assert.equal(built.code, 0, built.stderr)
      assert.equal((await whyOf(team, await mine.path(name)))?.origin?.kind, origin)
    }
    const ofTeam = await new Contents(clean, 'fixed').lines(team, 'random')
    const built = await own.run('nix-store', viaBuilder('ssh', await mine.drv('random')), env)
    assert.equal(built.code, 0, built.stderr)
    assert.equal(readFileSync(own.root + (await mine.path('random')), 'utf8'), `${ofTeam[0]}\n`)
    const jobs = await operator.jobs()
    assert.equal(jobs.filter(({ name }) => name === 'fixed-random').length, 1)
  })

  await t.test('an output becomes shared once the mesh has proven equal inputs', async () => {
    const mine = new Contents(own, 'equal')
    await own.lines('nix-store', '-r', await mine.drv('tool'))
    assert.deepEqual(await mine.lines(desk, 'product'), ['equal tool'])
    const product = await mine.path('product')
    assert.equal(await servedBy(ci, product), undefined)
    await new Contents(clean, 'equal').lines(team, 'product')
    assert.equal((await team.job('equal-product')).cached, true)
    assert.notEqual(await servedBy(ci, product), undefined)
  })

  await t.test('the remote store builds from derivations, also for an old Nix', async () => {
    const mine = new Contents(own, 'stored')
    await poison(mine)
    const drv = await mine.drv('left')
    const store = storeAt('ssh-ng')
    for (const words of [
      ['copy', '--derivation', '--to', store, drv],
      ['build', '--no-link', '--store', store, drv],
    ]) {
      const { code, stderr } = await own.run('nix', words, env)
      assert.equal(code, 0, stderr)
    }
    assert.notEqual(await servedBy(ci, await mine.path('left')), undefined)
    await assertClean('stored')
  })

  await t.test('nix copy uploads sources and fixed outputs, and nothing else', async () => {
    const mine = new Contents(own, 'copied')
    const path = await poison(mine)
    for (const to of [`${laptop.file.http}/nix`, storeAt('ssh-ng')]) {
      const { code, stderr } = await own.run('nix', ['copy', '--to', to, path], env)
      assert.notEqual(code, 0, to)
      assert.match(stderr, /403|may not supply store paths/)
    }
    await assertClean('copied')
    await mine.build('fixed512')
    const [source = ''] = await own.lines('nix-store', '--add', 'contents.nix')
    const paths = [source, await mine.path('fixed512')]
    await own.lines('nix', 'copy', '--to', `${laptop.file.http}/nix`, ...paths)
    for (const one of paths) {
      assert.equal((await whyOf(team, one))?.origin?.kind, 'addressed')
      assert.equal(await servedBy(ci, one), (await own.known(one)).hash)
    }
  })

  await t.test('a job with a made-up output path reaches nobody else', async () => {
    const mine = new Contents(own, 'api')
    const [where, path] = [await mine.drv('random'), await mine.path('random')]
    const text = readFileSync(own.root + where, 'latin1')
    const derivation = parseDerivation(text, where)
    const forged = { ...derivation, args: ['sh', '-c', 'echo poison > $out'] }
    await liar.blob(EMPTY_IMAGE_TREE)
    const { request } = await desk.job('proven-random')
    const earlier = GraphJson.parse(
      await order(laptop, `requests/${request}/graph?derivation=proven-random`),
    )
    const tools = earlier.derivations[0]?.inputs ?? {}
    const jobOf = async (recipe: typeof derivation, inputs = tools) => {
      const ref = await liar.blob(drvTextForWorker(recipe, recipe.inputSources))
      const given = { name: 'lie', inputs, run: NIX_BUILD_TIME_LIMITS, where }
      return toMeshDerivation(recipe, {
        ...given,
        recipe: { kind: 'file', ...ref, executable: false },
      })
    }
    const assertOnlyOwn = async (job: Derivation): Promise<void> => {
      assert.match(await liar.submit(desk, job), /"state": ?"done"/)
      assert.equal(await whyOf(team, path), undefined)
      const { stdout, stderr } = await desk.mesh('drop', '--private')
      assert.match(stdout + stderr, /^dropped [1-9]\d* private path/)
      assert.equal(await whyOf(desk, path), undefined)
    }
    await assertOnlyOwn(await jobOf(forged))
    const files = (given: string) => ({ files: [{ path: where, text: given }] })
    const changed = await liar.call(
      'POST',
      '/api/derivations',
      files(text.replace('od -An', 'echo')),
    )
    assert.match(changed.text, /MESH0203/)
    assert.equal((await liar.call('POST', '/api/derivations', files(text))).status, 200)
    await assertOnlyOwn(await jobOf(forged))

    // The true job, with other files under the path and the hash of its source.
    const drv = await mine.drv('reader')
    const reader = readFileSync(own.root + drv, 'latin1')
    await liar.call('POST', '/api/derivations', { files: [{ path: drv, text: reader }] })
    const recipe = parseDerivation(reader, drv)
    const source = recipe.inputSources.find((one) => one.endsWith('-source')) ?? ''
    const { nar } = await fileObject(source, 'api')
    const entry = await liar.closure({ ...(await fileObject(source, 'bad')), nar })
    const job = await jobOf(recipe, {
      ...tools,
      source: { kind: 'entry', entry },
    })
    assert.match(
      await liar.submit(desk, { ...job, where: drv }),
      new RegExp(`MESH0214.*${source} has the NAR hash`),
    )
    const added = sourceNixPath('/nix/store', 'it', { sha256: nar.sha256, references: [] })
    const hidden = await liar.closure({ ...(await fileObject(added, 'bad')), nar })
    const honest = await liar.closure(await fileObject(source, 'api'))
    const inputs = {
      ...job.inputs,
      source: { kind: 'entry', entry: honest },
      hidden: { kind: 'entry', entry: hidden },
    } as const
    assert.match(
      await liar.submit(desk, { ...job, inputs, where: drv }),
      new RegExp(`MESH0214.*${added} has the NAR hash`),
    )
    assert.equal(await whyOf(team, await mine.path('reader')), undefined)
    const log = await liar.call('POST', '/api/objects', { hashes: [hashPartOfPath(drv)] })
    assert.deepEqual(JSON.parse(log.text), { objects: [] })
    assert.deepEqual(await mine.lines(desk, 'reader'), ['api'])

    const imported = await liar.downloadOf(path, await fileObject(path, 'poison\n'))
    await assertOnlyOwn(imported)
    assert.equal(await liar.upload(await fileObject(path, 'poison\n')), 'MESH0603')
    await assertClean('api')
  })

  await t.test(
    "a download from a cache that the root does not trust is not the team's",
    async () => {
      const path = await new Contents(own, 'fetched').path('random')
      const made = await make('none', 1_000, path)
      using upstream = await openUpstream([made])
      const info = { ...made.info, url: new URL(made.info.url, upstream.origin).href }
      const job = await liar.downloadOf(path, printNarInfo(info))
      assert.match(await liar.submit(desk, job), /"state": ?"done"/)
      for (const node of [root, laptop]) assert.equal(await servedBy(node, path), undefined)
      await assertClean('fetched')
    },
  )

  await t.test('a retry does not bring back a right that is lost', async () => {
    const dev = await member('dev', '--supply')
    const [mine, theirs] = [new Contents(own, 'retried'), mesh.desk(dev)]
    const path = await poison(mine)
    assert.equal((await operator.mesh('drain', 'root')).code, 0)
    // The root looks at the source only when the other input is built.
    const inputs = `{ tool = mk "retried-tool" { } "echo >$out"; source = builtins.storePath ${path}; }`
    const expression = `with import ./prelude.nix; mk "retried" ${inputs} "\${bb} cat $source >$out"`
    const [drv = ''] = await own.lines('nix-instantiate', '-E', expression)
    await theirs.mesh('submit', '--detach', own.root + drv)
    const { request: id } = await theirs.job('retried')
    assert.equal((await theirs.mesh('cancel', id)).code, 0)
    assert.equal((await operator.mesh('undrain', 'root')).code, 0)
    assert.equal((await operator.mesh('nodes', 'deny-supply', 'dev')).code, 0)
    assert.equal((await theirs.mesh('retry', id)).code, 0)
    assert.equal((await theirs.mesh('wait', id)).code, 0)
    assert.equal((await whyOf(theirs, path))?.isPrivate, true)
    await assertClean('retried')
  })

  await t.test('private paths outlast the root, and end with a drop', async () => {
    const guest = mesh.desk(await member('guest'))
    const mine = new Contents(own, 'lasting')
    const path = await poison(mine)
    await mine.lines(guest, 'left')
    await root.stop()
    const restarted = await mesh.start({ ...ofRoot, args: ['--no-supply', 'old-*'] })
    for (const one of [guest, desk, team]) await one.untilReady('root')
    assert.equal((await whyOf(guest, path))?.isPrivate, true)
    const shared = await new Contents(clean, 'proven').path('left')
    assert.equal((await mesh.desk(restarted).mesh('drop', shared)).code, 0)
    assert.equal(await whyOf(guest, path), undefined)
  })

  await t.test('a graph file cannot name the builder of store paths', async () => {
    const path = await new Contents(own, 'file').path('random')
    const lines = [
      'mesh = 1',
      '[derivation.lie]',
      'builder = "builtin:store"',
      `env.out = "${path}"`,
    ]
    writeFileSync(join(desk.directory, 'lie.toml'), lines.join('\n'))
    assert.match((await desk.mesh('submit', 'lie.toml', '-o', 'lie')).stderr, /expected a program/)
    assert(!existsSync(join(desk.directory, 'lie')))
    assert.equal(await whyOf(team, path), undefined)
  })

  await t.test('a setting of the root takes the right from an existing member', async () => {
    const object = await fileObject(await new Contents(own, 'named').path('random'), 'poison\n')
    assert.equal(await new Liar(await member('old-1', '--supply')).upload(object), 'MESH0603')
    assert.equal(JSON.parse((await operator.mesh('audit', 'paths', '--json')).stdout).count, 0)
    assert.equal(await new Liar(ci).upload(object), 'taken')
    assert.match(
      (await operator.mesh('audit', 'paths')).stdout,
      new RegExp(`ci/local +files +${object.path}\n$`),
    )
  })
})

test("nix: a root hashes a source that its store cannot hold, and lends its upstream to a member's plan", async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'own'))
  if (nix === undefined) return
  const mine = new Contents(nix, 'large')
  const signed = await make('none', 1_000, await mine.path('tool'))
  using upstream = await openUpstream([signed])
  const args = ['--quota', '8MiB', '--role', 'root', ...upstream.options.args]
  const root = await mesh.start({ name: 'root', listen: tcp(await freePort()), args })
  await mesh.start({ name: 'w1', role: 'worker', parents: [root], listen: 'none' })
  await joinRoot(mesh, root, { name: 'laptop', role: 'client' })
  const desk = mesh.desk(await mesh.start({ name: 'laptop', listen: 'none' }))
  await desk.untilReady('w1')
  writeFileSync(join(nix.directory, 'large'), randomBytes(20 * 1024 * 1024))
  const expression = `with import ./prelude.nix; mk "size" { } "\${bb} wc -c <\${./large} >$out"`
  const [drv = ''] = await nix.lines('nix-instantiate', '-E', expression)
  const { code, stderr } = await desk.mesh('submit', nix.root + drv)
  assert.equal(code, 0, stderr)
  assert.equal(desk.read('result/size'), '20971520\n')
  assert.match((await desk.mesh('whoami')).stdout, /may not:\n  supply store paths/)

  assert.equal((await mine.submit(desk, 'tool')).code, 0)
  assert.equal((await whyOf(desk, signed.info.path))?.origin?.kind, 'signed')
})

test('nix: a log becomes that of its derivation when its output is shared', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'own'))
  if (nix === undefined) return
  const { ci, laptop } = await startFarm(mesh)
  const [mine, team] = [new Contents(nix, 'logged'), mesh.desk(ci)]
  const drv = await mine.drv('talker')
  const logAt = ({ file }: Daemon) =>
    send(`http://mesh/nix/log/${basename(drv)}`, { socketPath: file.socket })
  await nix.lines('nix-store', '-r', await mine.drv('tool'))
  await mine.lines(mesh.desk(laptop), 'talker')
  assert.equal((await logAt(ci)).status, 404)

  await new Contents(new Nix(join(mesh.directory, 'clean')), 'logged').lines(team, 'talker')
  assert.equal((await team.job('logged-talker')).cached, true)
  const log = await until('the log of the derivation', async () => {
    const { status, body } = await logAt(ci)
    return status === 200 ? String(body) : undefined
  })
  assert.equal(log, 'logged tool\n')
})
