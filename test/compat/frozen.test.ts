/** This version opens the store paths and the builds that each release has left, as `freeze.ts` recorded them. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lastJson } from '../../scripts/cluster.ts'
import { send } from '../e2e/caches/cache-client.ts'
import { openMesh } from '../e2e/meshes.ts'
import { servedBy } from '../e2e/nix/contents.ts'
import { whyOf } from '../e2e/nix/supply.ts'
import { releasesWith, unpackBuilds } from './released.ts'

/** The Nix builds of 0.2 to 0.5 may be wrong, so they are no longer served. */
const WITH_WRONG_BUILDS = new Set(['f966cd3', '8b9dd33', 'e4b166b', '6e52ce0'])
const RELEASE_0_6 = '66434d9'

for (const release of releasesWith('builds'))
  test(`compat: the store paths and builds of ${release} outlast an upgrade`, async (t) => {
    await using mesh = await openMesh(t)
    const { built, uploaded, privately, invocation, requests } = unpackBuilds(
      release,
      mesh.directory,
    )
    const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
    const desk = mesh.desk(node)
    assert.partialDeepStrictEqual(lastJson(await desk.mesh('requests', '--json')), requests)
    const authorization = `Bearer ${(await desk.mesh('token', 'pass')).stdout.trim()}`
    const page = await send(`${node.file.http}/api/requests/${invocation}/console`, {
      headers: { authorization },
    })
    assert.equal(String(page.body), 'of Bazel')
    assert.equal(await servedBy(node, uploaded.path), uploaded.hash)
    assert.equal(
      await servedBy(node, built.path),
      WITH_WRONG_BUILDS.has(release) ? undefined : built.hash,
    )
    if (privately !== undefined) {
      const laptop = mesh.desk(
        await mesh.start({ name: 'laptop', listen: 'none', parents: [node] }),
      )
      await laptop.untilReady('one')
      for (const told of privately) {
        assert.partialDeepStrictEqual(await whyOf(laptop, told.path), { ...told, isPrivate: true })
        assert.equal(await whyOf(desk, told.path), undefined)
        assert.equal(await servedBy(node, told.path), undefined)
      }
    }
    if (release !== RELEASE_0_6) return

    // That release did not record where a path is from.
    assert.equal((await whyOf(desk, uploaded.path))?.origin, null)
    const { dropped } = JSON.parse((await desk.mesh('drop', '--unknown', '--json')).stdout)
    assert([built, uploaded].every(({ path }) => dropped.includes(path)))
    assert.equal(await servedBy(node, uploaded.path), undefined)
  })
