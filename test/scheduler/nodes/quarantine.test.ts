/** Tests quarantine of nodes that keep failing jobs, and poison jobs that crash nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { QUARANTINE_MS, QUARANTINE_MS_MAX } from '../../../src/scheduler/nodes/quarantine.ts'
import { DISCONNECT_GRACE_MS } from '../../../src/scheduler/nodes/node-resource-tracker.ts'
import type { AttemptOutcome } from '../../../src/wire/work/work-messages.ts'
import { derivation, environment } from '../samples.ts'
import { broken, missing, World, type WorldNode } from '../world.ts'

const patient = { run: { retries: 16 } }

/** Submits jobs one by one, each of which the node fails. */
function failInTurn(
  world: World,
  node: WorldNode,
  names: readonly string[],
  outcome = broken,
): void {
  for (const name of names) {
    world.submit(name, [derivation(name, patient)])
    node.take()
    for (const [attempt, grant] of [...node.running])
      if (grant.name === name) node.finish(outcome, attempt)
  }
}

test('quarantine: a node that fails three different jobs in a row is paused for a minute, then gets one trial job', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'])
  assert.equal(node.entry.state, 'quarantined')
  assert.match(node.entry.note, /failed 3 different jobs in a row, the last one: MESH0505/)
  world.pass(QUARANTINE_MS - 5_000)
  assert.deepEqual(node.names, [])
  world.pass(10_000)
  assert.equal(node.names.length, 1, 'one is tried')
  assert.equal(node.entry.state, 'quarantined')
  node.build()
  assert.equal(node.entry.state, 'ready')
  world.pass(2_000)
  assert.equal(node.names.length, 2)
})

test('quarantine: the duration doubles after each failed trial job, up to an hour', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'])
  let forMs = QUARANTINE_MS
  for (let round = 0; round < 8; round += 1) {
    world.pass(forMs - 10_000, 10_000)
    assert.deepEqual(node.names, [], `round ${round}`)
    world.pass(20_000)
    const [attempt] = node.attempts
    assert(attempt !== undefined, `round ${round}`)
    node.finish(broken, attempt)
    forMs = Math.min(QUARANTINE_MS_MAX, 2 * forMs)
  }
  assert.equal(forMs, QUARANTINE_MS_MAX)
})

test('quarantine: further jobs that fail with the first three do not lengthen it', () => {
  const world = new World()
  const node = world.node('n1', { cpus: 8 })
  const names = ['a', 'b', 'c', 'd', 'e', 'f']
  world.submit(
    'r',
    names.map((name) => derivation(name, patient)),
  )
  node.take()
  assert.equal(node.attempts.length, names.length)
  for (const attempt of [...node.attempts]) node.finish(broken, attempt)
  assert.equal(node.entry.state, 'quarantined')
  world.pass(QUARANTINE_MS + 5_000)
  assert.equal(node.names.length, 1)
})

const noSpace = { kind: 'infrastructure', code: 'MESH0503', message: 'no space left' } as const

test('quarantine: jobs that are too large for a node do not stop it from taking others', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'], { ...noSpace, isTooLarge: true })
  assert.equal(node.entry.state, 'ready')
})

test('quarantine: a node that ran out of space is full once it says so, and ready as soon as it has room', () => {
  for (const [outcome, expected] of [
    [noSpace, ['quarantined', 'full', 'ready']],
    [broken, ['quarantined', 'quarantined', 'quarantined']],
  ] as const) {
    const world = new World()
    const node = world.node('n1')
    failInTurn(world, node, ['a', 'b', 'c'], outcome)
    const states = (['ready', 'full', 'ready'] as const).map((state) => {
      node.state = state
      node.sync()
      return node.entry.state
    })
    assert.deepEqual(states, expected)
  }
})

test('quarantine: repeated failures of a single job do not quarantine a node', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a', patient)])
  for (let round = 0; round < 5; round += 1) {
    world.pass(241_000)
    node.finish(broken)
  }
  assert.equal(node.entry.state, 'ready')
})

test('quarantine: a success or an ordinary build failure resets the failure count', () => {
  for (const end of ['build', 'fail'] as const) {
    const world = new World()
    const node = world.node('n1')
    failInTurn(world, node, ['a', 'b'])
    world.submit('ok', [derivation('ok')])
    node.take()
    const attempt = [...node.running].find(([, { name }]) => name === 'ok')?.[0]
    node[end](attempt)
    failInTurn(world, node, ['c', 'd'])
    assert.equal(node.entry.state, 'ready')
    failInTurn(world, node, ['e'])
    assert.equal(node.entry.state, 'quarantined')
  }
})

test('quarantine: unavailable source URLs do not count against the fetching node', () => {
  const world = new World()
  const node = world.node('n1')
  const gone: AttemptOutcome = { kind: 'infrastructure', code: 'MESH0504', message: '404' }
  for (const name of ['a', 'b', 'c', 'd']) {
    world.submit(name, [derivation(name, { ...patient, urls: [`http://${name}`] })])
    node.take()
    for (const attempt of node.attempts) node.finish(gone, attempt)
  }
  assert.equal(node.entry.state, 'ready')
})

test('quarantine: all jobs lost in one disconnect count as one failure', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit(
    'r',
    ['a', 'b', 'c', 'd'].map((name) => derivation(name, patient)),
  )
  node.take()
  assert.equal(node.attempts.length, 4)
  node.down()
  world.pass(DISCONNECT_GRACE_MS + 1_000)
  assert.equal(world.step('r', 'd').job?.attempts[0]?.cause, 'died')
  node.running.clear()
  node.up()
  assert.equal(node.entry.state, 'ready')
})

test('quarantine: the remaining time survives a coordinator restart', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'])
  world.pass(30_000)
  world.restart()
  node.up()
  assert.equal(node.entry.state, 'quarantined')
  world.pass(25_000)
  assert.deepEqual(node.names, [])
  world.pass(10_000)
  assert.equal(node.names.length, 1)
})

test('quarantine: undrain lifts a quarantine', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'])
  world.apply({ type: 'lever', lever: { kind: 'undrain', selector: 'n1' }, by: 'ann' })
  assert.equal(node.entry.state, 'ready')
  world.restart()
  node.up()
  assert.equal(node.entry.state, 'ready')
})

test('quarantine: a noWait request does not fail while its only matching node is quarantined', () => {
  const world = new World()
  const node = world.node('n1')
  failInTurn(world, node, ['a', 'b', 'c'])
  world.submit('r', [derivation('z')], { noWait: true })
  world.pass(10_000)
  assert.equal(world.request('r').state, 'active')
})

/** Crashes the node while it runs job `a`. */
function die(node: WorldNode): void {
  node.take()
  assert(node.names.includes('a'), `${node.name} runs it`)
  node.restart()
}

test('poison jobs: a job fails after three nodes crash while running it, and the error names them', () => {
  const world = new World()
  world.submit('r', [derivation('a', patient)])
  for (const name of ['n1', 'n2', 'n3']) {
    const node = world.node(name)
    world.pass(16_000)
    die(node)
    node.down()
  }
  world.pass(20_000)
  const step = world.step('r', 'a')
  assert.equal(step.failure?.code, 'MESH0507')
  assert.match(step.failure?.message ?? '', /3 times the node that ran it died \(n1, n2, n3\)/)
  // The job is blocked in other requests too.
  const other = world.node('n4')
  world.submit('s', [derivation('a', patient)])
  world.pass(20_000)
  assert.deepEqual(other.names, [])
  assert.equal(world.step('s', 'a').failure?.code, 'MESH0507')
  // A manual retry unblocks the job.
  world.apply({
    type: 'lever',
    lever: {
      kind: 'retry',
      target: { request: world.request('s').wire.id, derivation: undefined },
      rebind: false,
    },
    by: 'ann',
  })
  world.pass(1_000)
  assert.deepEqual(other.names, ['a'])
  other.build()
  assert.equal(world.request('s').state, 'done')
})

test('poison jobs: the count of nodes that a job crashed survives a coordinator restart', () => {
  const world = new World()
  world.submit('r', [derivation('a', patient)])
  for (const name of ['n1', 'n2']) {
    const node = world.node(name)
    world.pass(16_000)
    die(node)
    node.down()
  }
  const before = [...world.scheduler.state.nodeFacts.deaths]
  world.restart()
  assert.deepEqual([...world.scheduler.state.nodeFacts.deaths], before)
  const third = world.node('n3')
  world.pass(40_000)
  die(third)
  assert.equal(world.step('r', 'a').failure?.code, 'MESH0507')
})

test('poison jobs: a clean shutdown, an undelivered lease and a coordinator restart do not count as node crashes', () => {
  const world = new World()
  world.submit('r', [derivation('a', patient)])
  // The node drains by itself, and is restarted.
  const orderly = world.node('n1')
  orderly.take()
  orderly.state = 'draining'
  orderly.sync()
  orderly.restart()
  orderly.down()
  world.pass(20_000)
  // The grant never arrived.
  world.isSyncing = false
  const deaf = world.node('n2')
  assert.deepEqual([deaf.entry.attempts.size, deaf.names], [1, []])
  deaf.down()
  world.isSyncing = true
  world.pass(30_000)
  // The coordinator and a node restart together.
  const together = world.node('n3')
  world.pass(16_000)
  assert.deepEqual(together.names, ['a'])
  world.restart()
  together.restart()
  world.pass(1_000)
  const attempts = world.step('r', 'a').job?.attempts ?? []
  assert.deepEqual(
    world.scheduler.state.nodeFacts.deaths.size,
    0,
    JSON.stringify(attempts.map(({ cause }) => cause)),
  )
})

test('poison jobs: a presumed node crash stops counting against a job if the node reconnects still running it', () => {
  const world = new World()
  const node = world.node('n1')
  world.submit('r', [derivation('a', patient)])
  node.take()
  node.down()
  world.pass(DISCONNECT_GRACE_MS + 1_000)
  assert.equal(world.scheduler.state.nodeFacts.deaths.size, 1)
  node.up()
  assert.equal(world.scheduler.state.nodeFacts.deaths.size, 0)
  node.build()
  assert.equal(world.request('r').state, 'done')
})

test('poison jobs: node crashes stop counting against a job after a day', () => {
  const world = new World()
  world.submit('r', [derivation('a', patient)], { waitLimitMs: 7 * 24 * 3600_000 })
  for (const name of ['n1', 'n2']) {
    const node = world.node(name)
    world.pass(16_000)
    die(node)
    node.down()
  }
  world.nowMs += 24 * 3600_000
  const third = world.node('n3')
  world.pass(1_000)
  die(third)
  world.pass(241_000)
  assert.deepEqual(third.names, ['a'])
})

test('quarantine: a node whose reported outputs can never be fetched is quarantined', () => {
  const world = new World()
  const liar = world.node('liar', { cpus: 64, speed: 10 })
  const honest = ['n1', 'n2'].map((name) =>
    world.node(name, { environments: [environment({ features: ['honest'] })] }),
  )
  let lies = 0
  for (let at = 0; at < 12; at += 1) {
    const request = world.submit(`r${at}`, [
      derivation(`a${at}`),
      derivation(`b${at}`, { after: [`a${at}`], features: ['honest'] }),
    ])
    for (let passedMs = 0; passedMs < 60_000 && request.state === 'active'; passedMs += 1_000) {
      for (const attempt of [...liar.running.keys()]) {
        liar.build(attempt)
        lies += 1
      }
      const maker = request.steps
        .get(`a${at}`)
        ?.job?.attempts.findLast(({ state }) => state === 'done')
      for (const node of honest)
        for (const [attempt, grant] of [...node.running])
          if (grant.name.startsWith('b') && maker?.node.name === 'liar')
            node.finish(missing(grant, 'in0'), attempt)
          else node.build(attempt)
      world.pass(1_000)
    }
    assert.equal(request.state, 'done', `r${at}`)
  }
  assert.equal(liar.entry.state, 'quarantined')
  assert.match(liar.entry.note, /nobody could get what it made of 3 jobs/)
  assert(lies < 6, `${lies} lies`)
})

test('quarantine: a missing output counts against its builder, unless the builder is too busy to respond', () => {
  for (const isBusy of [false, true]) {
    const world = new World()
    const maker = world.node('maker', { environments: [environment({ features: ['maker'] })] })
    const user = world.node('user', {
      environments: [environment({ features: ['user'] })],
      cpus: 1,
    })
    if (isBusy) world.silent.add(maker.peerId)
    for (let at = 0; at < 3; at += 1) {
      const request = world.submit(`r${at}`, [
        derivation(`a${at}`, { features: ['maker'] }),
        derivation(`b${at}`, { after: [`a${at}`], features: ['user'] }),
      ])
      for (let round = 0; round < 30 && request.steps.get(`a${at}`)?.rewinds === 0; round += 1) {
        for (const attempt of [...maker.running.keys()]) maker.build(attempt)
        for (const [attempt, grant] of [...user.running])
          if (grant.name.startsWith('b')) user.finish(missing(grant, 'in0'), attempt)
        world.pass(1_000)
      }
      assert.equal(request.steps.get(`a${at}`)?.rewinds, 1)
    }
    assert.equal(maker.entry.state, isBusy ? 'ready' : 'quarantined')
  }
})
