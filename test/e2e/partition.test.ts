/** A worker that is cut off and comes back: its lease ends, its job goes elsewhere, its late result harms nothing. */
import assert from 'node:assert/strict'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lanFor } from '../support/netns.ts'
import { endSleep, uniqueSleep } from '../worker/builds.ts'
import { openMesh, submitted, until } from './meshes.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { lacks } from '../support/needs.ts'

test(
  'partition: a partitioned worker loses its job to another, and works again after reconnecting',
  { skip: lacks('nft') },
  async (t) => {
    const lan = lanFor(t, { hosts: 3 })
    if (lan === undefined) return
    await using mesh = await openMesh(t)
    const root = await startRoot(mesh, { name: 'root', role: 'root,store', within: lan.at(0) })
    await joinHost(mesh, root, { name: 'far', cpus: 1, within: lan.at(1) })
    await joinHost(mesh, root, { name: 'near', cpus: 1, within: lan.at(2) })
    const desk = mesh.desk(root)
    await desk.untilReady('far', 'near')
    assert.equal((await desk.mesh('drain', 'near')).code, 0)
    const mark = uniqueSleep()
    desk.write(
      'graph.mesh.toml',
      `mesh = 1\n[derivation.nap]\nbuilder = "/bin/sh"\nargs = ["-c", 'sleep ${mark}; date +%s%N > $out']\n`,
    )
    const following = desk.follow('submit', 'graph.mesh.toml', '--json')
    const { attempts } = await desk.untilJob('nap', 'building')
    lan.part([1], [0, 2])
    await endSleep(mark)
    const spool = join(mesh.directory, 'far', 'build', attempts[0]?.id ?? '')
    await until('the build to end', () => !existsSync(spool))
    assert.equal((await desk.mesh('undrain', 'near')).code, 0)
    await mesh.advanceUntil(
      until('another attempt', async () => (await desk.job('nap')).attempts[1]),
    )
    await endSleep(mark)
    const ended = await following.ended
    assert.equal(ended.code, 0, ended.stderr)
    assert.deepEqual(
      (await desk.job('nap')).attempts.map(({ node, state }) => [node, state]),
      [
        ['far', 'lost'],
        ['near', 'done'],
      ],
    )
    const made = submitted(ended).outputs
    lan.join()
    await mesh.advanceUntil(desk.untilReady('far', 'near'))
    await until('its late result to be told', async () =>
      (await desk.request())?.notices.join().includes('not reproducible') === true
        ? true
        : undefined,
    )
    const again = await desk.mesh('submit', 'graph.mesh.toml', '--json')
    assert.deepEqual(
      [again.code, submitted(again).outputs, submitted(again).jobs.cached],
      [0, made, 1],
    )
  },
)
