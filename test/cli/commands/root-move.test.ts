/** `mesh root move` while the leader changes under it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { z } from 'zod'
import { MeshError } from '../../../src/base/errors.ts'
import type { RequestOptions } from '../../../src/client/api/client.ts'
import { transferLeadership } from '../../../src/cli/commands/root.ts'
import type { RootsView } from '../../../src/wire/trust/roots.ts'
import { contextOf } from '../../node/nodes-here.ts'
import { StepClock } from '../../store/support.ts'

interface Roots {
  leader: string
  orderCount: number
  /** Errors with which the next queries fail. */
  readonly failures: MeshError[]
}

/** Moves leadership from r1 to r2, and returns the number of move commands sent. */
async function moved(onOrder: (roots: Roots) => void): Promise<number> {
  const clock = new StepClock()
  const roots: Roots = { leader: 'r1', orderCount: 0, failures: [] }
  const view = (): RootsView => ({
    engine: 'etcd',
    problems: [],
    roots: ['r1', 'r2', 'r3'].map((name) => ({
      name,
      addresses: [],
      version: '1',
      state: name === roots.leader ? 'leader' : 'standby',
    })),
  })
  const json = async <T>(schema: z.ZodType<T>, _: string, { method }: RequestOptions = {}) => {
    if (method === 'POST') {
      roots.orderCount += 1
      onOrder(roots)
    } else for (const failure of roots.failures.splice(0, 1)) throw failure
    return schema.parse(view())
  }
  const last = await clock.run(
    transferLeadership({ context: { ...contextOf(), clock }, json }, 'r2'),
  )
  assert.equal(last.roots.find(({ state }) => state === 'leader')?.name, 'r2')
  return roots.orderCount
}

for (const code of [
  'MESH0101',
  'MESH0108',
  'MESH0116',
  'MESH0117',
  'MESH0120',
  'MESH0505',
] as const) {
  const error = new MeshError(code, 'the leader is changing')

  test(`root move: a leadership transfer that took effect succeeds despite ${code}`, async () => {
    const orderCount = await moved((roots) => {
      roots.leader = 'r2'
      roots.failures.push(error, error)
      throw error
    })
    assert.equal(orderCount, 1)
  })

  test(`root move: a command lost with ${code} is retried`, async () => {
    const orderCount = await moved((roots) => {
      if (roots.orderCount < 3) throw error
      roots.leader = 'r2'
    })
    assert.equal(orderCount, 3)
  })
}

test('root move: the leadership transfer is retried if another root wins the election', async () => {
  assert.equal(await moved((roots) => (roots.leader = roots.orderCount === 1 ? 'r3' : 'r2')), 2)
})

test('root move: a refusal ends the command at once', async () => {
  for (const refusal of [
    new MeshError('MESH0116', 'r3 is a standby; r1 leads'),
    new MeshError('MESH0604', 'the root r2 is offline'),
  ])
    await assert.rejects(
      moved(() => {
        throw refusal
      }),
      refusal,
    )
})

test('root move: it eventually gives up and reports the last error', async () => {
  const lose = (): never => {
    throw new MeshError('MESH0117', 'etcd has no quorum')
  }
  await assert.rejects(moved(lose), ({ code, hints }: MeshError) => {
    assert.deepEqual([code, hints[0]], ['MESH0120', 'the last error: etcd has no quorum'])
    return true
  })
})
