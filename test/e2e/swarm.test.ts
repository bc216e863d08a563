/**
 * Real daemons download one large blob concurrently while some of them, or the origin, are killed. The origin's egress
 * depends on timing, so `test/sim/swarm.test.ts` checks it on a simulated clock, and `npm run bench -- swarm` measures
 * it on slow links.
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { fetchInto, metric } from '../../bench/support/daemon-api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import { openMesh, until, type Daemon, type Mesh } from './meshes.ts'

const BLOB_BYTES = 8 * 1024 * 1024
/** Blob size for tests that do not measure traffic. */
const SMALL_BYTES = 6 * 1024 * 1024
const PEERS = 8
const DOOMED = PEERS / 4
/** A file that only the origin has. */
type BlobEntry = Entry & { readonly kind: 'file' }

class Farm {
  readonly origin: Daemon
  readonly peers: readonly Daemon[]
  readonly #mesh: Mesh

  private constructor(mesh: Mesh, origin: Daemon, peers: readonly Daemon[]) {
    this.#mesh = mesh
    this.origin = origin
    this.peers = peers
  }

  static async open(t: TestContext): Promise<Farm> {
    const mesh = await openMesh(t)
    t.after(() => mesh[Symbol.asyncDispose]())
    const root = await mesh.start({ name: 'root', role: 'root' })
    const parents = [root]
    const origin = await mesh.start({ name: 'origin', role: 'store', parents, isProcess: true })
    const peers: Daemon[] = []
    for (let at = 0; at < PEERS; at++) {
      const isProcess = at < DOOMED
      peers.push(await mesh.start({ name: `peer-${at}`, role: 'client', parents, isProcess }))
    }
    return new Farm(mesh, origin, peers)
  }

  async newBlob(size = BLOB_BYTES): Promise<BlobEntry> {
    const bytes = randomBytes(size)
    const path = join(this.#mesh.directory, 'blob')
    writeFileSync(path, bytes)
    const put = await this.#mesh.mesh(this.origin, ['put', path])
    assert.equal(put.code, 0, put.stderr)
    return { kind: 'file', digest: sha256(bytes), size, executable: false }
  }

  /** Returns a function that reads the origin's egress since now, in multiples of the blob size. */
  async egress(): Promise<() => Promise<number>> {
    const sent = (): Promise<number> =>
      metric(this.origin, 'mesh_transfer_bytes_total', 'direction="sent"')
    const before = await sent()
    return async () => ((await sent()) - before) / BLOB_BYTES
  }
}

function assertHas(peer: Daemon, { digest }: BlobEntry): void {
  const path = join(peer.directory, 'store', 'blob', digest.slice(0, 2), digest)
  assert.equal(sha256(readFileSync(path)), digest, peer.name)
}

test('swarm: daemons share the download of a large blob', async (swarm) => {
  const farm = await Farm.open(swarm)
  const { origin, peers } = farm
  const doomed = peers.slice(0, DOOMED)
  const others = peers.slice(DOOMED)

  await swarm.test('eight daemons download the same blob concurrently', async () => {
    const entry = await farm.newBlob()
    await Promise.all(peers.map((peer) => fetchInto(peer, entry)))
    for (const peer of peers) assertHas(peer, entry)
  })

  await swarm.test(
    'the remaining daemons finish the download when a quarter are killed midway',
    async () => {
      const entry = await farm.newBlob()
      const egress = await farm.egress()
      const fetching = Promise.allSettled(peers.map((peer) => fetchInto(peer, entry)))
      await until('half a copy to be out', async () => ((await egress()) > 0.5 ? true : undefined))
      await Promise.all(doomed.map((peer) => peer.kill()))
      const ended = (await fetching).slice(doomed.length)
      assert.deepEqual(
        ended.map(({ status }) => status),
        ended.map(() => 'fulfilled'),
      )
      for (const peer of others) assertHas(peer, entry)
    },
  )

  await swarm.test(
    'the other daemons finish the download if the origin is killed once one daemon has the blob',
    async () => {
      const entry = await farm.newBlob(SMALL_BYTES)
      const fetching = others.map((peer) => fetchInto(peer, entry))
      // Once one daemon has the whole blob, the origin is no longer needed.
      await Promise.race(fetching)
      await origin.kill()
      await Promise.all(fetching)
      for (const peer of others) assertHas(peer, entry)
    },
  )
})
