/** Tests that derivations of a request that differ only in name share one job. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Derivation } from '../../src/wire/jobs/derivation.ts'
import { derivation } from './samples.ts'
import { TreeWorld } from './tree-world.ts'

/** Builds `count` identical derivations, and returns how often the scheduler read their fields. */
function readsFor(count: number): number {
  let reads = 0
  const counted = (at: number): Derivation =>
    new Proxy(derivation(`d${at}`, { args: ['same'] }), {
      get(target, key): unknown {
        reads += 1
        return Reflect.get(target, key)
      },
    })
  const root = new TreeWorld().node('root', { cpus: 4 })
  const request = root.submit(
    'r',
    Array.from({ length: count }, (_, at) => counted(at)),
  )
  assert.equal(root.running.size, 1)
  root.finish()
  assert([...request.steps.values()].every(({ phase }) => phase === 'done'))
  return reads
}

test('equal steps: identical steps are built once, with linear scheduling cost', () => {
  const [few, many] = [readsFor(100), readsFor(400)]
  assert(many < 5 * few, `${few} reads for 100 derivations, ${many} for 400`)
})
