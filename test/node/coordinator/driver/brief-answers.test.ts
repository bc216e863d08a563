/** Shortened responses of the coordinator, for clients that do not display jobs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { streamRequestEvents } from '../../../../src/node/coordinator/driver/event-feed.ts'
import { DryRun } from '../../../../src/wire/api/api.ts'
import { derivation } from '../../../scheduler/samples.ts'
import { Bench } from '../../owner-bench.ts'

const idOf = (bench: Bench): string => [...bench.owner.scheduler.state.requests.keys()].at(-1) ?? ''

test('an event stream in brief mode has the request and end events, but no job events', async () => {
  await using bench = await Bench.open()
  await bench.submit('two', [derivation('a'), derivation('b', { args: ['b'] })])
  const id = idOf(bench)
  await bench.answer('POST', `/api/requests/${id}/cancel`)
  const typesOf = async (isBrief: boolean): Promise<string[]> => {
    const deps = { driver: bench.owner, clock: bench.clock, ownerName: 'root', async turn() {} }
    const { signal } = new AbortController()
    const types: string[] = []
    for await (const events of streamRequestEvents(deps, bench.api.findRequest(id), {
      signal,
      isBrief,
    }))
      types.push(...events.map(({ type }) => type))
    return types.filter((type) => type !== 'notice')
  }
  assert.deepEqual(await typesOf(false), ['request', 'job', 'job', 'end'])
  assert.deepEqual(await typesOf(true), ['request', 'end'])
})

test('a dry run queried with if=hopeless is empty unless the request has a derivation that no node can run', async () => {
  await using bench = await Bench.open()
  bench.node('w1')
  const outlook = async (query: string): Promise<unknown> => {
    const told = await bench.call(DryRun, 'GET', `/api/requests/${idOf(bench)}/outlook${query}`)
    return [told.derivations.length, told.unsatisfiable]
  }
  await bench.submit('well', [derivation('a')])
  assert.deepEqual(
    [await outlook(''), await outlook('?if=hopeless')],
    [
      [1, []],
      [0, []],
    ],
  )
  await bench.submit('foreign', [derivation('a'), derivation('b', { system: 'riscv64-linux' })])
  assert.deepEqual(await outlook('?if=hopeless'), [2, ['b']])
})
