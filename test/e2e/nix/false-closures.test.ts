/** A member who may not supply store paths sends closures that no client of mesh would make. */
import assert from 'node:assert/strict'
import { createHash, randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { test } from 'node:test'
import { encodeClosure } from '../../../src/nix/archives/closure.ts'
import { fixedOutputPath, sourceNixPath } from '../../../src/nix/encoding/store-path.ts'
import { refOfBytes, type BlobRef } from '../../../src/wire/core/digest.ts'
import { decodeTree, encodeTree } from '../../../src/wire/core/tree.ts'
import { openMesh } from '../meshes.ts'
import { Contents, servedBy } from './contents.ts'
import { openNix } from './nix.ts'
import { fileObject, Liar, startFarm, type FileObject } from './supply.ts'

function sha512Object(text: string) {
  const hex = createHash('sha512').update(text).digest('hex')
  return fileObject(fixedOutputPath('/nix/store', 'bait', { algorithm: 'sha512', hex }), text)
}

test('nix: a crafted closure changes nothing for other members', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, join(mesh.directory, 'own'))
  if (nix === undefined) return
  const { root, ci, laptop } = await startFarm(mesh)
  const [desk, team, liar] = [mesh.desk(laptop), mesh.desk(ci), new Liar(laptop)]
  const report = async (path: string, { digest, size }: BlobRef) => {
    const objects = [{ path, closure: { digest, size }, upload: { signatures: [] } }]
    const node = laptop.file.peerId
    return (await liar.call('POST', '/api/object-places', { objects, node })).text
  }

  /** The job fails, so that nothing but its start looks at the input with `object`. */
  async function plant(tag: string, object: FileObject) {
    const bait = await sha512Object(tag)
    const entry = await liar.closure(bait, object)
    const job = await liar.downloadOf((await sha512Object(`no ${tag}`)).path, '')
    await liar.submit(desk, { ...job, inputs: { ...job.inputs, it: { kind: 'entry', entry } } })
    for (const node of [root, ci]) await servedBy(node, bait.path)
  }

  await t.test('a false source is not served because it is beside a true one', async () => {
    const [honest, bad] = [await fileObject('', 'honest\n'), await fileObject('', 'poison\n')]
    const fixed = await new Contents(nix, 'one').path('fixed')
    await plant('hash', { ...(await fileObject(fixed, 'one')), nar: bad.nar })
    const source = sourceNixPath('/nix/store', 'src', { ...honest.nar, references: [] })
    await plant('files', { ...bad, path: source, nar: honest.nar })
    for (const node of [root, ci])
      for (const path of [fixed, source]) assert.equal(await servedBy(node, path), undefined)
  })

  await t.test('a closure with a further file does not become that of a built path', async () => {
    const theirs = new Contents(nix, 'two')
    const [text] = await theirs.lines(team, 'random')
    const object = await fileObject(await theirs.path('random'), `${text}\n`)
    await liar.closure(object)
    const [, listing] = encodeClosure(new Map([[object.path, object]])).blobs[1] ?? assert.fail()
    const absent = { kind: 'file', ...refOfBytes(randomBytes(64)), executable: false } as const
    const padded = await liar.blob(
      encodeTree([...decodeTree(listing), { name: 'zz', entry: absent }]),
    )
    assert.match(await report(object.path, padded), /MESH0214.*comes in a malformed closure/)
    assert.equal((await theirs.lines(team, 'left'))[1], text)
    assert.equal(await servedBy(root, object.path), object.nar.sha256)
  })

  await t.test('an object beyond the limit is refused without being read', async () => {
    const {
      entry,
      bytes,
      nar: { sha256 },
    } = await fileObject('', 'small')
    const nar = { sha256, sizeBytes: 2e15 }
    const path = sourceNixPath('/nix/store', 'big', { ...nar, references: [] })
    const closure = await liar.closure({ path, entry, nar, references: [], bytes })
    assert.match(await report(path, closure), /the limit is 256(?:\.0)? GiB/)
  })
})
