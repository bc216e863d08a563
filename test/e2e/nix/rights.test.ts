/** Who may read the Nix cache of an endpoint, and what an upload may change. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { encodeNarString } from '../../../src/nix/archives/nar.ts'
import { nixHash, printNarInfo } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { AuditEntry } from '../../../src/wire/trust/audit-entries.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { order, send } from '../caches/cache-client.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, openMesh, tcp, until } from '../meshes.ts'
import { openNix } from './nix.ts'

const ARCHIVE = Buffer.concat(
  ['nix-archive-1', '(', 'type', 'regular', 'contents', 'other', ')'].map(encodeNarString),
)
const NAR = { sha256: sha256(ARCHIVE), sizeBytes: ARCHIVE.byteLength }
const ARCHIVE_URL = `nar/${nixHash(NAR)}.nar`

test('nix: a cache token is read-only, and an upload cannot replace an existing store path', async (t) => {
  await using mesh = await openMesh(t)
  const netrc = join(mesh.directory, 'netrc')
  const nix = openNix(t, mesh.directory, { 'require-sigs': 'false', 'netrc-file': netrc })
  if (nix === undefined) return
  const ofRoot = { name: 'root', role: 'root,worker,store', listen: tcp(await freePort()) }
  const root = await mesh.start(ofRoot)
  await joinRoot(mesh, root, { name: 'edge', role: 'store' })
  const edge = await mesh.start({ name: 'edge', args: ['--endpoint'] })
  const desk = mesh.desk(root)
  const run = async (...words: readonly string[]): Promise<string> => {
    const { code, stdout, stderr } = await desk.mesh(...words)
    assert.equal(code, 0, stderr)
    return stdout.trim()
  }
  const [drv = ''] = await nix.lines('nix-instantiate', 'random.nix')
  const [path = ''] = await nix.lines('nix-store', '--query', '--outputs', drv)
  await run('submit', join(nix.root, drv))
  const member = await run('token', 'pass')
  const reader = await run('token', 'pass', '--cache', 'mesh.nix', '--name', 'laptops')
  const statusOf = async (token: string, name: string, body?: string | Buffer): Promise<number> => {
    const options = { method: body === undefined ? 'GET' : 'PUT', auth: `any:${token}` }
    return (await send(`${edge.file.http}/nix/${name}`, options, body)).status
  }
  const upload = async (token: string, to: string): Promise<number[]> => {
    const info = {
      path: to,
      nar: NAR,
      url: ARCHIVE_URL,
      compression: 'none',
      references: [],
      signatures: [],
    }
    return [
      await statusOf(token, ARCHIVE_URL, ARCHIVE),
      await statusOf(token, `${hashPartOfPath(to)}.narinfo`, printNarInfo(info)),
    ]
  }

  const fresh = `/nix/store/${'1'.repeat(32)}-fresh`
  assert.deepEqual(await upload(reader, fresh), [403, 403])
  assert.deepEqual(await upload(member, fresh), [201, 201])
  assert.deepEqual(await upload(member, path), [201, 200])
  // A node may report an upload without checking it.
  const objects = [{ path, closure: refOfBytes(ARCHIVE) }]
  assert.deepEqual(await order(root, 'object-places', { objects, node: edge.file.peerId }), {
    discarded: [path],
  })
  const audited = z
    .array(AuditEntry)
    .parse(await order(root, 'deeds'))
    .filter(({ did }) => did === 'nix upload')
  assert.deepEqual(
    audited.map(({ to, denied }) => `${to} ${denied === undefined ? 'taken' : 'denied'}`),
    [`${path} denied`, `${path} denied`, `${fresh} taken`],
  )

  writeFileSync(netrc, `machine 127.0.0.1 login mesh password ${reader}\n`)
  await nix.lines('nix', 'copy', '--from', `${edge.file.http}/nix`, path)
  assert.equal(readFileSync(join(nix.root, path, 'bytes')).byteLength, 16)
  assert.deepEqual(
    [await statusOf(reader, ARCHIVE_URL), await statusOf(reader, '../api/status')],
    [404, 403],
  )

  await root.stop()
  await mesh.start(ofRoot)
  const [, id = ''] =
    /^(c-\w+) +usable +mesh.nix +read +laptops/m.exec(await run('token', 'ls')) ?? []
  assert.equal(await statusOf(reader, 'nix-cache-info'), 200)
  await run('token', 'revoke', id)
  await until(
    'the revocation',
    async () => (await statusOf(reader, 'nix-cache-info')) === 401 || undefined,
  )
})
