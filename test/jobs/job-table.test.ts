/** Which jobs go to which slots, and what becomes of them in each order of events. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { JobTable, type JobRecord, type JobRun } from '../../src/jobs/job-table.ts'
import type { JobOutcome, SlotOutcome } from '../../src/jobs/port.ts'
import { slotKindOf } from '../../src/wire/jobs/derivation-fields.ts'
import { derivation } from '../scheduler/samples.ts'

const id = 's-0123456789abcdef'
const shape = slotKindOf(derivation('any')) ?? assert.fail()
const LOST = { kind: 'lost', mayHaveStarted: true } as const
const REQUEST = { id: 'r-any', isOpen: true, accepted: 'owned' } as const
const BUILT = {
  kind: 'built',
  result: { name: 'any', cached: false, node: 'w1', buildMs: 10 },
} as const
const REPORTED = { cached: false, node: 'w1', outputs: {} }

function open(mayRunTwice: boolean, ...workers: string[]) {
  const [sent, returned] = [new Array<string>(), new Array<string>()]
  const [stopped, outcomes] = [new Array<JobRun>(), new Array<JobOutcome>()]
  const runs = new Map<string, [JobRecord, JobRun]>()
  const withdrawn: JobRun[] = []
  const costs: Record<string, number> = {}
  const table = new JobTable(mayRunTwice)
  const pools = workers.map((name) => ({ shape, peerId: name, name, record: name, slots: ['a'] }))
  const act = (): void => {
    for (const effect of table.takeEffects())
      if (effect.kind === 'run') {
        sent.push(`${effect.record.name}@${effect.run.lane.pool.name}`)
        runs.set(effect.record.name, [effect.record, effect.run])
      } else if (effect.kind === 'return') returned.push(...effect.records.map(({ name }) => name))
      else if (effect.kind === 'stop') stopped.push(effect.run)
      else if (effect.kind === 'withdraw') withdrawn.push(effect.run)
      else if (effect.kind === 'resolve') outcomes.push(effect.outcome)
  }
  const add = (name: string): JobRecord => {
    const { signal } = new AbortController()
    const record = table.add({
      derivation: derivation(name),
      title: '',
      signal,
      ...(name in costs && { costMs: () => costs[name] ?? 0 }),
    })
    table.join(record, REQUEST.id, () => id)
    act()
    return record
  }
  return {
    sent,
    returned,
    stopped,
    withdrawn,
    costs,
    outcomes,
    table,
    pools,
    add,
    act,
    clear: (...cleared: string[]): JobRecord[] => {
      const records = cleared.map(add)
      table.update(REQUEST.id, { session: id, cleared, withheld: [], pools })
      act()
      return records
    },
    end: (name: string, answer: SlotOutcome = BUILT, elapsedMs = 0): void => {
      table.answered(...(runs.get(name) ?? assert.fail(name)), answer, elapsedMs)
      act()
    },
  }
}

test('job table: a slot gets a second job only once jobs are known to be short', () => {
  const { sent, clear, end } = open(false, 'w1')
  clear('a', 'b', 'c', 'd')
  assert.deepEqual(sent, ['a@w1'])
  end('a')
  assert.deepEqual(sent, ['a@w1', 'b@w1', 'c@w1'])
})

for (const mayRunTwice of [true, false]) {
  const kind = mayRunTwice ? 'a compile' : 'an action'

  test(`job table: after a lost connection ${kind} goes to ${mayRunTwice ? 'another worker' : 'the root'}`, () => {
    const { sent, returned, clear, end } = open(mayRunTwice, 'w1', 'w2')
    clear('a')
    end('a', LOST)
    assert.deepEqual([sent, returned], mayRunTwice ? [['a@w1', 'a@w2'], []] : [['a@w1'], ['a']])
  })

  test(`job table: after eight cache misses ${kind} ${mayRunTwice ? 'skips' : 'waits for'} its lookup`, () => {
    const { sent, table, add, clear, end } = open(mayRunTwice, 'w1')
    for (const name of 'abcdefgh') {
      clear(name)
      end(name)
    }
    add('i')
    table.reported('other', { cached: true, node: null })
    add('j')
    assert.deepEqual(sent.slice(8), mayRunTwice ? ['i@w1'] : [])
  })
}

test('job table: without a route to any slot, all jobs go back to the root', () => {
  const { returned, clear, end } = open(true, 'w1')
  clear('a', 'b')
  end('a', { ...LOST, mayHaveStarted: false })
  assert.deepEqual(returned, ['b', 'a'])
})

test('job table: jobs that the root has approved to run overtake those awaiting a cache lookup, and are sent once', () => {
  const { sent, table, add, clear, end } = open(false, 'w1')
  for (const name of 'xyz') add(name)
  clear('a', 'b', 'c')
  assert.equal(table.areSlotsFed(0), true)
  table.update(REQUEST.id, { session: id, cleared: ['a', 'b', 'y'], withheld: ['c'] })
  for (const name of 'aby') end(name)
  assert.deepEqual(sent, ['a@w1', 'b@w1', 'y@w1'])
  assert.equal(table.areSlotsFed(0), false)
})

test('job table: an update that overtakes the answer to the first part is not lost or undone', () => {
  const { sent, table, pools, add, act } = open(true, 'w1')
  const record = add('a')
  table.update(REQUEST.id, { session: id, cleared: ['a'], withheld: [], pools })
  table.accepted([record], REQUEST, { session: id, cleared: [], withheld: [], pools: [] })
  act()
  assert.deepEqual(sent, ['a@w1'])
})

test("job table: the root's result waits for the worker's answer, and replaces a lost one", () => {
  const { outcomes, table, clear, act, end } = open(true, 'w1')
  clear('a')
  table.reported('a', REPORTED)
  act()
  assert.equal(outcomes.length, 0)
  end('a', LOST)
  assert.deepEqual([outcomes, table.unreported.size], [[REPORTED], 0])
})

test('job table: a compile stays unreported until the root has its result', () => {
  const { outcomes, table, clear, act, end } = open(true, 'w1')
  clear('a')
  end('a')
  assert.deepEqual([...table.unreported], ['a'])
  table.reported('a', REPORTED)
  act()
  assert.deepEqual([outcomes.length, table.unreported.size], [1, 0])
})

test('job table: a job that is withheld while it runs is not sent again', () => {
  const { sent, table, clear, end } = open(true, 'w1', 'w2')
  clear('a')
  table.update(REQUEST.id, { session: id, cleared: [], withheld: ['a'] })
  end('a', { kind: 'bounced' })
  assert.deepEqual([sent, table.open.get('a')?.state], [['a@w1'], 'withheld'])
})

test('job table: a job that nobody awaits is killed only if it has no side effects, and keeps its slot until the worker confirms', () => {
  for (const isPure of [true, false]) {
    const { sent, stopped, outcomes, table, clear, act, end } = open(isPure, 'w1')
    table.fail(clear('a'), new Error('interrupted'), 'abandoned')
    clear('b')
    act()
    assert.deepEqual([sent, stopped.length], [['a@w1'], isPure ? 1 : 0])
    end('a')
    assert.deepEqual([sent, outcomes], [['a@w1', 'b@w1'], []])
  }
})

test('job table: jobs that land in a new request are left to the root', () => {
  const { sent, returned, table, add, clear, end } = open(true, 'w1')
  clear('a')
  table.accepted([add('b')], { ...REQUEST, id: 'r-next' })
  table.update('r-next', { session: id, cleared: ['b'], withheld: [] })
  end('a')
  assert.deepEqual([sent, returned], [['a@w1'], ['b']])
})

const LONG = { ...BUILT, result: { ...BUILT.result, buildMs: 10_000 }, cpuMs: 10_000 }

test('job table: the longest job goes to the fastest worker, and the shortest to a slow one', () => {
  const { sent, costs, pools, clear } = open(true, 'slow', 'usual', 'fast')
  for (const [at, pool] of pools.entries()) Object.assign(pool, { speed: [0.3, 1, 2][at] })
  Object.assign(costs, { a: 20, b: 10, c: 90, d: 50 })
  clear('a', 'b', 'c', 'd')
  assert.deepEqual(sent, ['c@fast', 'd@usual', 'b@slow'])
})

test('job table: a worker whose jobs got a third of a CPU counts as slow', () => {
  const { sent, clear, end } = open(true, 'w1', 'w2')
  clear('a', 'b')
  end('a', { ...LONG, cpuMs: 3_300 })
  end('b', LONG)
  clear('c')
  assert.equal(sent.at(-1), 'c@w2')
})

test('job table: an idle machine comes before the second worker of a busy one', () => {
  const { sent, clear, end } = open(true, 'w1', 'w2', 'w3')
  clear('a', 'b', 'c')
  for (const [name, machine] of Object.entries({ a: 'one', b: 'one', c: 'other' }))
    end(name, { ...BUILT, machine })
  clear('d', 'e', 'f')
  assert.deepEqual(sent.slice(3), ['d@w1', 'e@w3', 'f@w2'])
})

test('job table: a short job is overtaken only a bounded number of times', () => {
  const { sent, costs, clear, end } = open(true, 'w1')
  Object.assign(costs, { short: 1, long0: 9 })
  clear('short', 'long0')
  for (let at = 1; at <= 18; at += 1) {
    costs[`long${at}`] = 9
    clear(`long${at}`)
    end(`long${at - 1}`, LONG)
  }
  assert.equal(sent.indexOf('short@w1'), 18)
})

for (const allowsWithdrawal of [true, false]) {
  const worker = allowsWithdrawal ? 'a worker' : 'a worker without withdrawals'

  test(`job table: a job in the queue of ${worker} moves to an idle one`, () => {
    const { sent, withdrawn, clear, end } = open(true, 'w1', 'w2')
    clear('a', 'b', 'c', 'd', 'e')
    for (const name of 'ab') end(name, { ...BUILT, allowsWithdrawal })
    assert.deepEqual([sent.slice(2), withdrawn], [['c@w1', 'd@w1', 'e@w2'], []])
    end('e')
    assert.equal(withdrawn.length, allowsWithdrawal ? 1 : 0)
    end('d', { kind: 'bounced' })
    assert.equal(sent.at(-1), 'd@w2')
  })

  test(`job table: over a slow link, ${worker} queues ${allowsWithdrawal ? 'a' : 'no'} long job`, () => {
    const { sent, clear, end } = open(true, 'w1')
    clear('a', 'b', 'c', 'd')
    for (const name of 'ab') end(name, { ...LONG, allowsWithdrawal }, 1_000)
    assert.equal(sent.at(-1), allowsWithdrawal ? 'd@w1' : 'c@w1')
  })
}

test('job table: a job is queued behind a similar job, and not behind a much longer one', () => {
  const { sent, costs, clear, end } = open(true, 'w1', 'w2')
  Object.assign(costs, { long: 900, a: 110, b: 105, c: 100, d: 95, e: 90, f: 85 })
  clear('a', 'b', 'c', 'd', 'e', 'f', 'long')
  end('a')
  assert.deepEqual(sent, ['long@w1', 'a@w2', 'b@w2', 'c@w2'])
})

test('job table: the longest job is not queued behind the second longest', () => {
  const { sent, costs, clear, end } = open(true, 'w1', 'w2')
  Object.assign(costs, { long: 900, longest: 1_000, a: 110, b: 105, c: 100, d: 95, e: 90 })
  clear('long', 'a', 'b', 'c', 'd', 'e')
  end('a')
  clear('longest')
  end('b')
  assert.deepEqual(sent, ['long@w1', 'a@w2', 'b@w2', 'c@w2', 'longest@w2'])
})

test('job table: waiting jobs lack slots after the loss of a worker, but not on a full mesh', () => {
  const { table, clear, end } = open(true, 'w1', 'w2')
  clear('a', 'b', 'c')
  assert.equal(table.lacksSlots(2), false)
  end('b', LOST)
  assert.equal(table.lacksSlots(2), true)
  end('a')
  end('c')
  assert.equal(table.lacksSlots(2), false)
})
