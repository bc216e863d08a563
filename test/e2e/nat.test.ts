/** Blobs of nodes behind NAT, whose firewalls drop packets silently. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { fetchInto } from '../../bench/support/daemon-api.ts'
import type { Lan } from '../../scripts/lan.ts'
import { messageOf } from '../../src/base/errors.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { releasedPrograms } from '../compat/released.ts'
import { lacks } from '../support/needs.ts'
import { openMesh, until, type Daemon, type Mesh } from './meshes.ts'
import { joinHost, startRoot, type HostOptions } from '../../scripts/printed-lines.ts'
import { lanFor } from '../support/netns.ts'

const MIB = 2 ** 20
const OPTIONS = { skip: lacks('ip', 'nft') }
const MBIT_PER_S = 100
const AT = { root: 0, middle: 1, holder: 2, reader: 3, old: 4 } as const
const GRAPH = `mesh = 1
[derivation.count]
builder = "/bin/sh"
args = ["-c", 'cat $tree/deep/* | wc -c > $out']
inputs.tree = { path = "./tree" }
run.retries = 0
`

const LAN = { hosts: Object.keys(AT).length, mbitPerS: MBIT_PER_S }
/** The last release, with its listeners set by hand. */
const OLD = { programs: await releasedPrograms(), args: ['--listen', ':7421', '--http', ':7420'] }

/** Starts the root, and returns it with a function that adds a host. */
async function startAt(mesh: Mesh, lan: Lan) {
  const root = await startRoot(mesh, { name: 'root', role: 'root', within: lan.at(AT.root) })
  const start = (name: keyof typeof AT, role: string, more: Partial<HostOptions> = {}) =>
    joinHost(mesh, root, { name, role, within: lan.at(AT[name]), ...more })
  return { root, start }
}

/** Stores a new blob at one node, and has another fetch it. */
async function transfer(mesh: Mesh, from: Daemon, to: Daemon, size: number): Promise<void> {
  const desk = mesh.desk(from)
  const bytes = randomBytes(size)
  const put = await desk.mesh('put', desk.write('blob', bytes))
  assert.equal(put.code, 0, put.stderr)
  const entry = { kind: 'file', digest: sha256(bytes), size, executable: false } as const
  await until('the blob to be announced', () =>
    fetchInto(to, entry).then(
      () => true,
      (error: unknown) => assert.match(messageOf(error), /no source is known|does not have it/),
    ),
  )
}

/** Builds from a tree of new files of 100 kB each. */
async function build(mesh: Mesh, at: Daemon, fileCount: number): Promise<void> {
  const desk = mesh.desk(at)
  for (let file = 0; file < fileCount; file++) desk.write(`tree/deep/${file}`, randomBytes(100_000))
  const { code, stderr } = await desk.mesh('submit', desk.write('graph.mesh.toml', GRAPH))
  assert.equal(code, 0, stderr)
  assert.equal(Number(desk.read('result/count')), fileCount * 100_000)
}

test(
  'nat: without a store node, the node that has a blob dials the node that needs it',
  OPTIONS,
  async (t) => {
    const lan = lanFor(t, LAN)
    if (lan === undefined) return
    await using mesh = await openMesh(t)
    lan.hide(AT.old)
    const { root, start } = await startAt(mesh, lan)
    const middle = await start('middle', 'relay')
    const [holder, reader, old] = await Promise.all([
      start('holder', 'client', { parents: [middle] }),
      start('reader', 'worker,client'),
      start('old', 'client', { parents: [middle], ...OLD }),
    ])
    await mesh.desk(root).untilReady('middle', 'reader')
    await build(mesh, holder, 20)
    await transfer(mesh, holder, reader, 5 * MIB)
    await transfer(mesh, old, reader, 5 * MIB)
    assert(lan.sentBytes(AT.root) + lan.sentBytes(AT.middle) < MIB)
  },
)

test('nat: a store node passes bytes on while it receives them', OPTIONS, async (t) => {
  const lan = lanFor(t, LAN)
  if (lan === undefined) return
  await using mesh = await openMesh(t)
  for (const host of [AT.holder, AT.reader, AT.old]) lan.hide(host)
  const { root, start } = await startAt(mesh, lan)
  const [holder, reader, old, middle] = await Promise.all([
    start('holder', 'client'),
    start('reader', 'worker,client'),
    start('old', 'client', OLD),
    start('middle', 'store'),
  ])
  await mesh.desk(root).untilReady('holder', 'reader', 'old', 'middle')
  const overlaps = async (size: number, work: () => Promise<void>): Promise<void> => {
    const [ofHolder, ofStore] = [lan.sentBytes(AT.holder), lan.sentBytes(AT.middle)]
    const receivedAtFirstSend = async () => {
      const received = () => lan.sentBytes(AT.holder) - ofHolder
      await until('the upload to begin', async () => received() > 10 * MIB || undefined)
      // The upload begins without the reader. It is slowed down, so that a reader which is late still finds it under way.
      lan.limitUpload(AT.holder, 8)
      const byteCount = await until('the store node to send', async () =>
        lan.sentBytes(AT.middle) - ofStore > 3 * MIB ? received() : undefined,
      )
      lan.limitUpload(AT.holder, MBIT_PER_S)
      return byteCount
    }
    const [received] = await Promise.all([receivedAtFirstSend(), work()])
    assert(received < size, `the store node had received ${received} of ${size} bytes`)
    assert(lan.sentBytes(AT.holder) - ofHolder < 1.5 * size, 'the holder sends one copy')
  }
  // `mesh get` knows only the digest, so the store node has to find the size out first.
  await overlaps(40 * MIB, async () => {
    const [from, to] = [mesh.desk(holder), mesh.desk(reader)]
    const cid = (await from.mesh('put', from.write('blob', randomBytes(40 * MIB)))).stdout.trim()
    await until(
      'the download',
      async () => (await to.mesh('get', cid, '-o', 'copy')).code === 0 || undefined,
    )
  })
  await overlaps(50_000_000, () => build(mesh, holder, 500))
  await transfer(mesh, old, reader, 5 * MIB)
  await transfer(mesh, holder, old, 5 * MIB)

  await middle.stop()
  await start('middle', 'store', { name: 'old-store', ...OLD })
  await mesh.desk(root).untilReady('old-store')
  await transfer(mesh, holder, reader, 5 * MIB)
  assert(lan.sentBytes(AT.root) < MIB)
})
