/** The references of a source are those that its store has registered, whatever else the source names. */
import assert from 'node:assert/strict'
import { appendFileSync, copyFileSync, cpSync, existsSync, mkdirSync } from 'node:fs'
import { readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { startGuix } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { MESH } from '../../support/programs.ts'
import { openMesh, problem } from '../meshes.ts'
import { openNix } from './nix.ts'

test('nix: references of sources', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const desk = mesh.desk(node)
  const one = async (...line: Parameters<typeof nix.lines>): Promise<string> =>
    (await nix.lines(...line)).join()
  const drvOf = (name: string, tag: string, built = ''): Promise<string> =>
    one(
      ...['nix-instantiate', 'references.nix', '-A', name],
      ...['--argstr', 'tag', tag, '--argstr', 'built', built],
    )
  /** Copies the store directory without its database. */
  const copyAs = (name: string): string => {
    const copy = join(mesh.directory, name)
    cpSync(`${nix.root}/nix/store`, `${copy}/nix/store`, {
      recursive: true,
      verbatimSymlinks: true,
    })
    return copy
  }
  /** Builds on the mesh, then with Nix, and returns the text of the output, which must be the same. */
  const builtAlike = async (root: string, drv: string): Promise<string> => {
    const { code, stderr } = await desk.mesh('submit', root + drv)
    assert.equal(code, 0, stderr)
    const output = await one('nix-store', '-r', drv)
    const text = readFileSync(nix.root + output, 'utf8')
    assert.equal(desk.read(`result/${drv.slice(44, -4)}`), text)
    const info = await fetch(`${node.file.http}/nix/${hashPartOfPath(output)}.narinfo`)
    assert.deepEqual(
      (await info.text()).match(/(?<=^References:.* )\S+/gm) ?? [],
      (await nix.known(output)).references.map((path) => path.slice(11)),
    )
    return text
  }
  const project = join(mesh.directory, 'project')
  mkdirSync(project)
  const selfish = await one('nix-store', '-r', await drvOf('selfish', 'any'))
  symlinkSync(selfish, join(project, 'result'))

  for (const [tag, rootOf] of [
    ['asked', () => nix.root],
    ['proven', copyAs],
  ] as const) {
    await t.test(`${tag}: a path that a text only names is not uploaded`, async () => {
      const drv = await drvOf('copyOfMention', tag)
      const text = await builtAlike(rootOf('mention'), drv)
      const named = new RegExp(`^needed by ${tag}(/nix/store/\\w+-private)\n$`).exec(text)?.[1]
      assert(named !== undefined && existsSync(nix.root + named), text)
      const info = await fetch(`${node.file.http}/nix/${hashPartOfPath(named)}.narinfo`)
      assert.equal(info.status, 404)
    })

    await t.test(`${tag}: a result link in a source dangles`, async () => {
      writeFileSync(join(project, 'a.txt'), tag)
      const drv = await drvOf('existingFiles', tag)
      assert.equal(await builtAlike(rootOf('link'), drv), 'a.txt\n')
    })

    await t.test(`${tag}: a content-addressed source refers to itself and another`, async () => {
      const built = await one('nix-store', '-r', await drvOf('selfish', tag))
      const json = await one('nix', 'store', 'make-content-addressed', '--json', built)
      const drv = await drvOf('user', tag, JSON.parse(json).rewrites[built])
      assert.match(await builtAlike(rootOf('self'), drv), /-selfish \S+-needed\nneeded by/)
    })
  }

  await t.test('flat and recursive fixed hashes prove that there are no references', async () => {
    for (const mode of [['sha256'], ['sha512'], ['--recursive', 'sha1']]) {
      const file = desk.write('fixed', selfish)
      const fixed = await one('nix-store', '--add-fixed', ...mode, file)
      const drv = await drvOf('user', 'fixed', fixed)
      const { stderr } = await desk.mesh('submit', copyAs(mode.join('')) + drv)
      assert(stderr.includes(`can't open '${selfish}'`), stderr)
    }
  })

  await t.test('an output that is a source needs the store', async () => {
    const drv = await drvOf('user', 'output', selfish)
    const copy = copyAs('output')
    const { code, message } = problem(await desk.mesh('submit', copy + drv, '--json'))
    assert.equal(code, 'MESH0212')
    assert(message.includes(`${selfish} are unknown: its store cannot be asked`), message)
    assert(!existsSync(`${copy}/nix/var`))
    assert.match(await builtAlike(nix.root, drv), /needed by any$/)
  })

  await t.test('a source that was changed in the store is refused', async () => {
    const drv = await drvOf('copyOfMention', 'changed')
    const inputs = await nix.lines('nix-store', '-qR', drv)
    appendFileSync(nix.root + inputs.find((path) => path.endsWith('-needed')), '!')
    const codeFrom = async (root: string): Promise<string> =>
      problem(await desk.mesh('submit', root + drv, '--json')).code
    assert.equal(await codeFrom(nix.root), 'MESH0502')
    assert.equal(await codeFrom(copyAs('changed')), 'MESH0212')
  })
})

test(
  'guix: a script that names an input does not bring the local copy of it',
  { skip: lacks('a userland with Guix', '/bin/busybox') },
  async (t) => {
    await using mesh = await openMesh(t)
    const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
    const desk = mesh.desk(node)
    await using guix = await startGuix({
      root: join(desk.directory, 'guix'),
      shared: [mesh.directory],
    })
    mkdirSync(join(guix.root, 'bb'))
    copyFileSync('/bin/busybox', join(guix.root, 'bb/busybox'))
    const printed = await guix.output(`guix repl -- ${import.meta.dirname}/mention.scm /bb`)
    const [random = '', user = ''] = printed.split(' ')
    const submit = (drv: string): Promise<string> =>
      guix.output(`${MESH} submit ${drv} -o /result >&2 && cat /result/${drv.slice(44, -4)}`, {
        MESH_SOCKET: node.file.socket,
        MESH_WARM: '0',
        GUIX_BUILD_OPTIONS: '--no-substitutes',
      })
    const ofMesh = await submit(random)
    assert.notEqual(await guix.output(`cat $(guix build ${random})`), ofMesh)
    assert.equal(await submit(user), `${ofMesh}needed\n`)

    // This client has no guix, and proves the references.
    const proven = await desk.mesh('submit', guix.root + user)
    assert.equal(proven.code, 0, proven.stderr)
    assert.equal(desk.read('result/user'), `${ofMesh}needed\n`)
  },
)
