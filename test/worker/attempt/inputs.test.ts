/** Batching of the fetches for an action's inputs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import {
  MissingInputsError,
  obtainInputs,
  type InputDownloader,
} from '../../../src/worker/attempt/inputs.ts'
import type { Action } from '../../../src/wire/jobs/action.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { ACTION } from '../../wire/samples.ts'

const signal = new AbortController().signal
const peerOf = (name: string): PeerRecord => ({
  peerId: name,
  name,
  roles: [],
  addresses: [],
  http: null,
})

/** Inputs whose names begin with `d` are directories. `held` gives the places of their holders among w0 and w1. */
function asking(held: Record<string, number[]>, lost: readonly string[] = []) {
  const names = Object.keys(held)
  const entryOf = (name: string): Entry =>
    name.startsWith('d')
      ? { kind: 'dir', digest: sha256(name), size: 1 }
      : { kind: 'file', digest: sha256(name), size: 1, executable: false }
  const nameOf = (entry: Entry) =>
    names.find((name) => 'digest' in entry && entry.digest === sha256(name)) ?? ''
  const action: Action = {
    ...ACTION,
    inputs: names.map((name) => [`/build/in/${name}`, entryOf(name)]),
  }
  const calls: string[] = []
  let movedBytes = 0
  const obtain: InputDownloader = async (entries, { peers }) => {
    const asked = entries.map(nameOf)
    calls.push(`${asked.join()} from ${peers.map(({ name }) => name).join()}`)
    if (asked.some((name) => lost.includes(name))) throw new MeshError('MESH0501', 'no node has it')
    return { peer: entries.length, mirror: 0, local: 0 }
  }
  const done = obtainInputs(obtain, action, {
    name: 'link',
    hints: {
      hints: Object.entries(held).map(([name, places]) => [sha256(name), places]),
      peers: ['w0', 'w1'].map(peerOf),
    },
    signal,
    onMoved: ({ peer }) => (movedBytes += peer),
  })
  return { done, calls, movedBytes: () => movedBytes }
}

test('inputs: inputs with the same holders are fetched in one batch', async () => {
  const { done, calls } = asking({ a: [0], b: [1], c: [0], d1: [0], d2: [], d3: [], e: [], f: [] })
  await done
  assert.deepEqual(calls, ['a,c,d1 from w0', 'b from w1', 'd2 from ', 'd3 from ', 'e,f from '])
})

test('inputs: only unavailable inputs are reported missing, and the rest are fetched', async () => {
  const { done, movedBytes } = asking({ a: [0], b: [0], c: [0], e: [0] }, ['b', 'e'])
  await assert.rejects(done, (error) => {
    assert(error instanceof MissingInputsError)
    assert.deepEqual(error.inputs, [sha256('b'), sha256('e')])
    assert.equal(error.message, 'input b of link: no node has it')
    return true
  })
  assert.equal(movedBytes(), 2)
})
