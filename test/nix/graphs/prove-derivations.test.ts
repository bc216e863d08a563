/** Which `.drv` files a client sends to the root, in which order, and in how many calls. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import type { DerivationSummary } from '../../../src/nix/graphs/derivation-graph.ts'
import {
  FULL_RIGHTS,
  proveDerivations,
  type ProofDeps,
} from '../../../src/nix/graphs/prove-derivations.ts'
import { derivation } from '../../scheduler/samples.ts'

const MIB = 1024 * 1024
const SUPPLIER = { maySupply: true, keys: [] }

/** `inputs` is in dependency order, and the graph has one job, for `top`. Returns the asked and sent paths of each call. */
async function callsFor(
  inputs: Readonly<Record<string, readonly string[]>>,
  deps: Partial<ProofDeps> = {},
): Promise<string[][][]> {
  const known = new Map<string, DerivationSummary>()
  for (const [path, below] of Object.entries(inputs))
    known.set(path, { outputs: new Map(), sources: [], inputs: below.map((one) => [one, ['out']]) })
  const calls: string[][][] = []
  const call: ProofDeps['call'] = async ({ asked, files }) => {
    calls.push([asked, files.map(({ path }) => path)])
    return { unknown: asked.filter((path) => path !== 'proven') }
  }
  await proveDerivations(
    { rights: { maySupply: false, keys: [] }, call, textOf: () => 'text', ...deps },
    known,
    { v: 1, name: 'graph', derivations: [{ ...derivation('job'), where: 'top' }], wanted: [] },
  )
  return calls
}

function fanOf(count: number): Record<string, string[]> {
  const leaves = Array.from({ length: count - 1 }, (_, at) => `d${at}`)
  return { ...Object.fromEntries(leaves.map((path) => [path, []])), top: leaves }
}

test('prove derivations: it sends what the root lacks below the jobs, inputs first', async () => {
  const inputs = { proven: [], low: ['proven'], unused: ['low'], high: ['low'], top: ['high'] }
  assert.deepEqual(await callsFor(inputs), [
    [['proven', 'low', 'high', 'top'], []],
    [[], ['low', 'high', 'top']],
  ])
})

test('prove derivations: a call has at most 10,000 paths', async () => {
  const calls = await callsFor(fanOf(10_001))
  assert.deepEqual(
    calls.map((call) => call.map(({ length }) => length).join()),
    ['10000,0', '1,0', '0,10000', '0,1'],
  )
})

test('prove derivations: a call has at most 2 MiB, or one larger file', async () => {
  const textOf = (path: string): string => 'x'.repeat(path === 'd0' ? 3 * MIB : MIB - 100)
  const calls = await callsFor(fanOf(4), { textOf })
  assert.deepEqual(
    calls.slice(1).map(([, sent]) => sent),
    [['d0'], ['d1', 'd2'], ['top']],
  )
})

test('prove derivations: a silent root gets nothing, and a supplier skips a very large graph', async () => {
  assert.deepEqual(await callsFor(fanOf(1), { rights: FULL_RIGHTS }), [])
  assert.deepEqual(await callsFor(fanOf(50_001), { rights: SUPPLIER }), [])
  assert.equal((await callsFor(fanOf(50_001))).length, 12)
})

test('prove derivations: a build goes on without a proof, but not after a forgery', async () => {
  const textOf = (): string => 'x'.repeat(12 * MIB)
  assert.deepEqual(await callsFor(fanOf(1), { textOf }), [[['top'], []]])
  const call = () => Promise.reject(new MeshError('MESH0203', 'forged'))
  await assert.rejects(callsFor(fanOf(1), { call, rights: SUPPLIER }), { code: 'MESH0203' })
})
