/** The binary cache keeps its URLs and its data across an upgrade from the last release, and a return to it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseNarInfo, type NarInfo } from '../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../src/nix/encoding/store-path.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { openMesh, type Daemon } from '../e2e/meshes.ts'
import { make, openUpstream, type Made } from '../e2e/nix/archives.ts'
import { releasedPrograms } from './released.ts'

const get = (node: Daemon, name: string): Promise<Response> =>
  fetch(`${node.file.http}/nix/${name}`)

const infoAt = async (node: Daemon, { info }: Made): Promise<NarInfo> =>
  parseNarInfo(await (await get(node, `${hashPartOfPath(info.path)}.narinfo`)).text()) ??
  assert.fail()

async function assertServes(node: Daemon, { url, file }: NarInfo): Promise<void> {
  assert.equal(sha256(await (await get(node, url)).bytes()), file?.sha256, url)
}

test('compat: archives of the binary cache', async (t) => {
  await using mesh = await openMesh(t)
  const [early, late] = [await make('gzip', 2_500_000), await make('gzip', 9_000)]
  using upstream = await openUpstream([early, late])
  const options = { ...upstream.options, isProcess: true }
  const programs = await releasedPrograms()
  const old = await mesh.start({ ...options, programs })
  const remembered = [await infoAt(old, early), await infoAt(old, late)]
  await assertServes(old, await infoAt(old, early))
  await old.stop()

  const node = await mesh.start(options)
  for (const info of remembered) await assertServes(node, info)
  assert.deepEqual([early, late].map(upstream.downloadsOf), [1, 1])
  await node.stop()

  const again = await mesh.start({ ...options, programs })
  for (const info of remembered) await assertServes(again, info)
})
