/** A running node updates its offered resources when its machine changes. */
import assert from 'node:assert/strict'
import { chmod, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import pino from 'pino'
import { turnOver } from '../../store/support.ts'
import { tasksOn } from '../../support/tasks.ts'
import { openHostEnvironment } from '../../../src/worker/host/host-environment.ts'
import { probedProperty } from '../../../src/worker/probe/machine-property.ts'
import type { BuildCapabilities } from '../../../src/worker/probe/machine-facts.ts'
import { MachineFactsSender } from '../../../src/node/machine/machine-facts-sender.ts'
import { findChanges } from '../../../src/node/machine/machine-changes.ts'
import { Machine, type MachineOptions } from '../../../src/node/machine/machine.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Environment } from '../../../src/wire/jobs/environment.ts'
import { MachineFact, FACTS_MAX } from '../../../src/wire/machines/machine-fact.ts'
import { Builds } from '../../worker/builds.ts'
import { FACTS as SAMPLE } from '../../worker/probe/sample-facts.ts'
import { ManualClock } from '../manual-clock.ts'

const FACTS: BuildCapabilities = {
  ...SAMPLE,
  systems: [{ system: 'x86_64-linux', how: 'native', why: 'a program of it ran' }],
  otherSystems: [],
  kvm: { host: { ok: false, why: 'no' }, sandbox: { ok: false, why: 'no' } },
}

let builds: Builds
before(async () => {
  builds = await Builds.open({ allowsSandbox: false })
})
after(() => builds[Symbol.asyncDispose]())

/** Opens a `Machine` whose probe results the test controls. */
async function open(
  options: Partial<MachineOptions> = {},
  openUserland: typeof openHostEnvironment = openHostEnvironment,
) {
  const data = await mkdtemp(join(tmpdir(), 'mesh-machine-'))
  const clock = new ManualClock()
  const logs: Record<string, unknown>[] = []
  let facts = FACTS
  let probes = 0
  let gate: Promise<void> = Promise.resolve()
  let error: Error | undefined
  const log = pino({}, { write: (line: string) => void logs.push(JSON.parse(line)) })
  const machine = await Machine.open(
    {
      tasks: tasksOn(clock, log),
      clock,
      log,
      executor: builds.executor,
    },
    { data, declared: { features: [] }, factPaths: [], ...options },
    async () => {
      probes += 1
      await gate
      if (error !== undefined) throw error
      return facts
    },
    openUserland,
  )
  let changes = 0
  machine.follow(() => {
    changes += 1
  })
  return {
    machine,
    clock,
    logs,
    data,
    count: () => ({ probes, changes }),
    become: (next: Partial<BuildCapabilities>) => {
      facts = { ...facts, ...next }
    },
    hold: (promise: Promise<void>) => {
      gate = promise
    },
    fail: (next: Error | undefined) => {
      error = next
    },
    async [Symbol.asyncDispose]() {
      machine[Symbol.dispose]()
      await rm(data, { recursive: true })
    },
  }
}

const said = (logs: readonly Record<string, unknown>[], message: string): unknown[] =>
  logs.filter(({ msg }) => msg === message)

test('machine: is probed every ten minutes, and changes are reported and logged', async () => {
  await using node = await open()
  assert.deepEqual(node.clock.pendingMs(), [600_000])
  const { host } = FACTS.kvm
  node.become({
    cpus: probedProperty(4, 'quota'),
    kvm: { host: { ...host, ok: true }, sandbox: host },
  })
  const changed = Promise.withResolvers<void>()
  node.machine.follow(() => changed.resolve())
  node.clock.step(600_000)
  await changed.promise
  assert.equal(node.machine.offered.cpus.value, 4)
  assert.deepEqual(node.machine.environments[0]?.features, ['kvm', 'native'])
  const [log] = node.logs.filter(({ msg }) => msg === 'the machine offers something else')
  assert.deepEqual(log?.['changes'], ['cpus: 8 before, 4 now', 'x86_64-linux host: with kvm'])
  await node.machine.look()
  assert.equal(said(node.logs, 'the machine offers something else').length, 1)
  assert.deepEqual(node.clock.pendingMs(), [600_000])
})

test('machine: a compiler upgrade is detected within ten seconds', async () => {
  let base = sha256('old')
  let hasNews = true
  await using node = await open({}, async (options) => {
    const real = await openHostEnvironment(options)
    const seen = (): Environment[] => real.environments.map((each) => ({ ...each, base }))
    let environments = seen()
    return {
      get environments() {
        return environments
      },
      hasNews: () => hasNews,
      probeTool: (name) => real.probeTool(name),
      look: async () => {
        environments = seen()
      },
    }
  })
  const { machine, clock, count } = node
  base = sha256('new')
  assert.equal(await machine.lookAtPrograms(), false)
  clock.step(10_000)
  assert.equal(await machine.lookAtPrograms(), true)
  assert.equal(machine.environments[0]?.base, base)
  assert.deepEqual(count(), { probes: 1, changes: 1 })
  hasNews = false
  clock.step(10_000)
  assert.equal(await machine.lookAtPrograms(), false)
  assert.deepEqual(count(), { probes: 1, changes: 1 })
})

test('machine: several requests during a probe cause only one more probe', async () => {
  await using node = await open()
  const gate = Promise.withResolvers<void>()
  node.hold(gate.promise)
  const first = node.machine.look()
  const others = [node.machine.look(), node.machine.look(), node.machine.look()]
  gate.resolve()
  await Promise.all([first, ...others])
  assert.deepEqual(node.count(), { probes: 3, changes: 2 })
})

test('machine: after a failed probe, the node keeps offering its previous resources', async () => {
  await using node = await open()
  node.fail(new Error('out of processes'))
  await node.machine.look()
  assert.equal(node.machine.offered.cpus.value, 8)
  while (said(node.logs, 'background task failed').length === 0) await turnOver()
  assert.deepEqual(node.clock.pendingMs(), [10_000])
  node.fail(undefined)
  node.become({ memoryBytes: probedProperty(5, 'x') })
  await node.machine.look()
  assert.equal(node.machine.offered.memoryBytes.value, 5)
})

test('machine: a new configuration applies at once, and one that exceeds the hardware is logged only once', async () => {
  await using node = await open({ declared: { cpus: 99, features: [] } })
  const notice = 'the configuration of this worker does not fit its machine'
  assert.equal(said(node.logs, notice).length, 1)
  await node.machine.look()
  assert.equal(said(node.logs, notice).length, 1)
  const script = join(node.data, 'facts.sh')
  await writeFile(script, '#!/bin/sh\necho gpu=none; echo feature vcs\n')
  await chmod(script, 0o755)
  await node.machine.declare({ declared: { cpus: 2, features: ['-native'] }, factPaths: [script] })
  assert.equal(node.machine.offered.cpus.value, 2)
  assert.deepEqual(node.machine.environments[0]?.features, ['gpu-none', 'vcs'])
  const { facts } = node.machine
  assert.deepEqual(
    facts.find(({ name }) => name === 'gpu'),
    { name: 'gpu', value: 'none', source: 'declared', how: script },
  )
  for (const fact of facts) assert.deepEqual(MachineFact.parse(fact), fact)
  assert(facts.length <= FACTS_MAX)
})

test('machine: is not probed after disposal', async () => {
  await using node = await open()
  node.machine[Symbol.dispose]()
  await node.machine.look()
  assert.deepEqual(node.clock.pendingMs(), [])
  assert.deepEqual(node.count(), { probes: 1, changes: 0 })
})

test('machine-changes: added, removed and changed environments are described', async () => {
  await using node = await open()
  const was = node.machine.offered
  const [host] = was.environments
  assert(host !== undefined)
  const upgraded = { ...host, base: sha256('another compiler'), label: 'debian-13' }
  const changes = findChanges(was, {
    ...was,
    environments: [upgraded, { ...host, isolation: 'image' }],
  })
  assert.deepEqual(changes, [
    'x86_64-linux host: its compilers, C library or release were changed (debian-13)',
    'x86_64-linux image: new',
  ])
  assert.deepEqual(findChanges({ ...was, environments: [] }, was), ['x86_64-linux host: new'])
  assert.deepEqual(findChanges(was, { ...was, environments: [] }), ['x86_64-linux host: gone'])
})

test('machine facts: are resent until acknowledged, and again when they change', () => {
  const facts = (value: string): MachineFact[] => [
    { name: 'cpus', value, source: 'probed', how: 'x' },
  ]
  const teller = new MachineFactsSender()
  assert.equal(teller.next(undefined, 1), undefined)
  teller.heard(1)
  assert.deepEqual(teller.next(facts('1'), 2), facts('1'))
  assert.deepEqual(teller.next(facts('1'), 3), facts('1'))
  teller.heard(1)
  assert.deepEqual(teller.next(facts('1'), 4), facts('1'))
  teller.heard(3)
  assert.equal(teller.next(facts('1'), 5), undefined)
  assert.deepEqual(teller.next(facts('2'), 6), facts('2'))
  teller.heard(5)
  assert.deepEqual(teller.next(facts('2'), 7), facts('2'))
  teller.heard(7)
  assert.equal(teller.next(facts('2'), 8), undefined)
})

test('machine: the notice about another node on the machine disappears with that node', async () => {
  await using node = await open()
  node.become({ otherNodes: ['/srv/gone'] })
  await node.machine.look()
  assert.match(node.machine.offered.notices.join(), /^another node on this machine \(\/srv\/gone\)/)
  const { changes } = node.count()
  node.machine.lookAtNodes()
  assert.deepEqual([node.machine.offered.notices, node.count().changes], [[], changes + 1])
})
