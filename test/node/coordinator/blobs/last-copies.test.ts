/** Before a machine sleeps, outputs that only it has are copied away; otherwise it stays on. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  RemoteBlobCopier,
  type RemoteBlobCopierDeps,
} from '../../../../src/node/coordinator/blobs/blob-copier.ts'
import { saveLastCopies } from '../../../../src/node/coordinator/blobs/last-copies.ts'
import type { PeerRecord } from '../../../../src/wire/trust/peer-record.ts'
import { blobOf, type Entry } from '../../../../src/wire/core/tree.ts'
import { fileEntry, peerOf } from '../../../scheduler/samples.ts'
import { StepClock } from '../../../store/support.ts'
import { replicatorOn } from '../../../support/replicator.ts'
import { never } from '../../hosts.ts'

const record = (name: string): PeerRecord => ({
  peerId: peerOf(name),
  name,
  roles: ['worker'],
  addresses: [],
  http: null,
})
const sleeper = record('sleeper')
const other = record('other')
const store = record('store')
const lone = fileEntry('lone')
const shared = fileEntry('shared')
const gone = fileEntry('gone')

function sleeping(
  stores: readonly PeerRecord[],
  isTaken = true,
  atOther = (): Entry[] => [shared],
) {
  const held = new Map([
    [lone, [sleeper]],
    [shared, [sleeper, other]],
    // A stale record: the blob has since been deleted there.
    [gone, [sleeper]],
  ])
  const carried: Entry[] = []
  const deps: RemoteBlobCopierDeps &
    Omit<Parameters<typeof saveLastCopies>[0], 'replicator' | 'copier'> = {
    wanted: () => [lone, shared, lone, gone],
    stores: () => stores,
    recordOf: (peerId) => [sleeper, other, store].find((one) => one.peerId === peerId),
    providersOf: (digest) =>
      [...held].flatMap(([entry, peers]) =>
        blobOf(entry)?.digest === digest ? peers.map(({ peerId }) => peerId) : [],
      ),
    check: async (peerId, entries) => {
      const intact =
        peerId === sleeper.peerId ? [lone, shared] : peerId === other.peerId ? atOther() : carried
      return {
        held: entries.flatMap((entry) =>
          intact.includes(entry) ? (blobOf(entry)?.digest ?? []) : [],
        ),
      }
    },
    carry: async (_peerId, { entries }) => {
      if (isTaken) carried.push(...entries)
      return { ok: isTaken, bytes: 4, message: 'the disk is full' }
    },
    onCopied: (entry, peerId) => held.set(entry, [...(held.get(entry) ?? []), record(peerId)]),
  }
  const copying = { replicator: replicatorOn(new StepClock()), copier: new RemoteBlobCopier(deps) }
  return { carried, why: () => saveLastCopies({ ...deps, ...copying }, sleeper, never) }
}

test('last-copies: only outputs without another holder are copied to a store node', async () => {
  const { carried, why } = sleeping([sleeper, store])
  assert.equal(await why(), undefined)
  assert.deepEqual(carried, [lone])
})

test('last-copies: a machine stays powered on if no store node accepts the blobs that only it has', async () => {
  assert.equal(
    await sleeping([sleeper]).why(),
    'it alone has 1 file of jobs, and no store node is there to take them',
  )
  assert.match(
    (await sleeping([store], false).why()) ?? '',
    /^it alone has 1 file of jobs, and store did not take them: pull at store: the disk is full/,
  )
})

test('last-copies: a copy in the index does not count if its node has lost it, or does not answer', async () => {
  for (const atOther of [() => [], () => assert.fail('the link has closed')]) {
    const { carried, why } = sleeping([store], true, atOther)
    assert.equal(await why(), undefined)
    assert.deepEqual(carried, [lone, shared])
  }
})
