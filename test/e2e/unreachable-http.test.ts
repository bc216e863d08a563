/**
 * Blobs are found by CID even if their only holder's HTTP port is unreachable. This needs network namespaces, because
 * HTTP over loopback always works.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { starFor } from '../support/netns.ts'
import { openMesh, until, type Desk } from './meshes.ts'

async function finds(desk: Desk, cid: string, text: string): Promise<void> {
  const got = await desk.mesh('cat', cid)
  assert.deepEqual([got.code, got.stdout], [0, text], got.stderr)
}

test('unreachable-http: a blob is fetched by CID over libp2p, directly or through a store node', async (t) => {
  const star = starFor(t, 2)
  if (star === undefined) return
  await using mesh = await openMesh(t)
  const listen = '/ip4/0.0.0.0/tcp/7421'
  const open = ['--allow', 'any']
  const root = await mesh.start({
    name: 'root',
    role: 'root,store',
    listen,
    within: star.atHub,
    args: open,
  })
  const [first, second] = await Promise.all(
    [0, 1].map((at) =>
      mesh.start({
        name: `w${at}`,
        role: 'client,store',
        listen: 'none',
        within: star.at(at),
        args: [...open, '--parent', `/ip4/${star.hubAddress(at)}/tcp/7421`],
      }),
    ),
  )
  assert(first !== undefined && second !== undefined)
  const [atRoot, atFirst, atSecond] = [root, first, second].map((daemon) => mesh.desk(daemon))
  assert(atRoot !== undefined && atFirst !== undefined && atSecond !== undefined)
  await atFirst.untilReady('root', 'w0', 'w1')
  const put = async (desk: Desk, text: string): Promise<string> => {
    const ended = await desk.mesh('put', desk.write('file', text))
    assert.equal(ended.code, 0, ended.stderr)
    return ended.stdout.trim()
  }
  await finds(atRoot, await put(atFirst, 'from a worker\n'), 'from a worker\n')
  await finds(atFirst, await put(atRoot, 'from the root\n'), 'from the root\n')
  // The blob must be large, because small blobs are not announced.
  const big = 'from one that cannot be reached\n'.repeat(100_000)
  const cid = await put(atFirst, big)
  await until('others to be told of it', async () =>
    (await atSecond.mesh('stat', cid)).code === 0 ? true : undefined,
  )
  await finds(atSecond, cid, big)
})
