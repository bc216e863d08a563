/** Tests that invalid graphs are rejected at submission. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Derivation, Graph } from '../../../src/wire/jobs/derivation.ts'
import { checkGraph } from '../../../src/scheduler/state/check-request.ts'
import { derivation } from '../samples.ts'

const graph = (derivations: readonly Derivation[], wanted: readonly string[] = ['a']): Graph => ({
  v: 1,
  name: 'g',
  derivations: [...derivations],
  wanted: [...wanted],
})

function refuses(
  code: string,
  text: RegExp,
  derivations: readonly Derivation[],
  wanted?: readonly string[],
): void {
  assert.throws(
    () => checkGraph(graph(derivations, wanted)),
    (error: unknown) => {
      assert(error instanceof Error && 'code' in error)
      assert.equal(error.code, code)
      assert.match(error.message, text)
      return true
    },
  )
}

test('check-request: accepts a valid graph', () => {
  checkGraph(
    graph([
      derivation('a', { after: ['b', 'c.dev'] }),
      derivation('b', { after: ['c'] }),
      derivation('c', { outputs: ['out', 'dev'] }),
    ]),
  )
})

test('check-request: rejects duplicate derivation names', () =>
  refuses('MESH0203', /two derivations/, [derivation('a'), derivation('a')]))
test('check-request: rejects an unknown target', () =>
  refuses('MESH0206', /"x"/, [derivation('a')], ['x']))
test('check-request: rejects an input from an unknown derivation', () =>
  refuses('MESH0206', /takes x.out/, [derivation('a', { after: ['x'] })]))
test('check-request: rejects a reference to an undeclared output', () =>
  refuses('MESH0206', /takes b.dev/, [derivation('a', { after: ['b.dev'] }), derivation('b')]))
test('check-request: rejects an undeclared output named like an Object.prototype property', () =>
  refuses('MESH0206', /takes b.toString/, [
    derivation('a', { after: ['b.toString'] }),
    derivation('b'),
  ]))

test('check-request: rejects an unknown input in a variant', () => {
  const inputs = { x: { kind: 'output' as const, derivation: 'nothing', output: 'out' } }
  refuses('MESH0206', /takes nothing.out/, [
    { ...derivation('a'), variants: [{ host: 'any', args: [], env: {}, inputs }] },
  ])
})

test('check-request: rejects dependency cycles', () => {
  refuses('MESH0204', /dependency cycle: a$/, [derivation('a', { after: ['a'] })])
  refuses('MESH0204', /dependency cycle: a, b, c/, [
    derivation('a', { after: ['b'] }),
    derivation('b', { after: ['c'] }),
    derivation('c', { after: ['a'] }),
    derivation('d'),
  ])
})

test('check-request: URLs and the builtin:fetch builder require each other', () => {
  refuses('MESH0203', /go together/, [{ ...derivation('a'), builder: 'builtin:fetch' }])
  refuses('MESH0203', /go together/, [
    { ...derivation('a', { urls: ['https://a'] }), builder: '/bin/sh' },
  ])
})

test('check-request: rejects a CPU range whose maximum is below its minimum', () =>
  refuses('MESH0203', /max 1 below min 4/, [
    { ...derivation('a'), needs: { ...derivation('a').needs, cpus: { min: 4, max: 1 } } },
  ]))

test('check-request: a chain of maximum depth does not overflow the stack', () => {
  const chain = Array.from({ length: 20_000 }, (_, at) =>
    derivation(`d${at}`, at === 0 ? {} : { after: [`d${at - 1}`] }),
  )
  checkGraph(graph(chain, ['d19999']))
})

test('check-request: a derivation whose action would not fit into a lease is refused', () => {
  const withArgs = (count: number, length: number): Derivation =>
    derivation('a', { args: Array.from({ length: count }, () => 'x'.repeat(length)) })
  checkGraph(graph([withArgs(10, 104_000), { ...withArgs(10_000, 1), name: 'b' }]))
  refuses('MESH0211', /"a" has 105\d{4} bytes of .* the limit is 1048576/, [withArgs(10, 105_000)])
  const variant = { host: 'aarch64-linux', args: ['x'], env: {}, inputs: {} }
  refuses('MESH0211', /"a" has 10001 arguments/, [{ ...withArgs(10_000, 1), variants: [variant] }])
  const sources = Array.from({ length: 10_001 }, (_, at) => String(at))
  refuses('MESH0211', /"a" has 10001 inputs/, [derivation('a', { sources })])
})
