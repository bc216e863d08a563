/** Dividing a machine among mesh builds, local builds and its interactive user. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { SharingPolicyWire } from '../../../src/wire/machines/policy.ts'
import type { WorkerPolicyDecision } from '../../../src/node/config/policy.ts'
import { LocalBuildCpuPool } from '../../../src/node/machine/local-build-cpu-pool.ts'
import { WorkerCpuDivider } from '../../../src/node/machine/cpu-divider.ts'

class Machine {
  decision: WorkerPolicyDecision = {
    policy: 'when-idle',
    cpus: 8,
    memoryBytes: 1024,
    cause: 'all',
    reason: 'no interactive user',
  }
  readonly cpuPool = new LocalBuildCpuPool(8)
  /** The CPU limit that the worker last received. */
  told: number | undefined
  buildCount = 0
  changes = 0
  readonly cpuDivider: WorkerCpuDivider

  constructor() {
    this.cpuDivider = new WorkerCpuDivider({
      policyController: this,
      cpuPool: this.cpuPool,
      capacity: () => ({ cpus: 8, memoryBytes: 1024, diskBytes: 1024 }),
      worker: this,
      onChange: () => (this.changes += 1),
    })
  }

  get note(): SharingPolicyWire {
    const { policy: name, cpus, reason } = this.decision
    return { name, cpus, of: 8, wholeMemoryBytes: 1024, reason }
  }

  setCapacity(): void {}

  setCpuLimit(slots: number | undefined): void {
    this.told = slots
  }

  decide(more: Partial<WorkerPolicyDecision>): void {
    this.decision = { ...this.decision, ...more }
    this.cpuDivider.refresh()
  }
}

test('slots: the worker enforces no CPU limit if the whole machine is offered to builds', () => {
  const machine = new Machine()
  assert.deepEqual([machine.cpuDivider.offered.cpus, machine.told], [8, undefined])
})

test('slots: the CPUs that the policy allows are advertised, and the worker enforces that limit', () => {
  const machine = new Machine()
  machine.decide({ cpus: 2, memoryBytes: 512, cause: 'owner' })
  assert.deepEqual(machine.cpuDivider.offered, { cpus: 2, memoryBytes: 512, diskBytes: 1024 })
  assert.deepEqual([machine.told, machine.changes], [2, 2])
  machine.cpuDivider.refresh()
  assert.equal(machine.changes, 2, 'nothing changed')
  machine.decide({ cpus: 8, cause: 'all' })
  assert.equal(machine.told, undefined)
})

test("slots: a local build reduces both the advertised CPUs and the worker's CPU limit", () => {
  const machine = new Machine()
  machine.buildCount = 2
  machine.cpuDivider.refresh()
  using taking = machine.cpuPool.take({ cpus: 8, pid: 77 })
  assert.equal(taking.cpus, 6, 'each build of the mesh keeps one')
  assert.deepEqual([machine.cpuDivider.offered.cpus, machine.told], [2, 2])
  assert.deepEqual(machine.cpuPool.pids, [77])
  assert.deepEqual(
    [machine.cpuDivider.note.cpus, machine.cpuDivider.note.reason],
    [2, 'no interactive user; local builds have 6'],
  )
})

test("slots: the policy does not limit the user's own local builds", () => {
  const machine = new Machine()
  machine.decide({ cpus: 1, cause: 'owner' })
  machine.buildCount = 3
  machine.cpuDivider.refresh()
  using taking = machine.cpuPool.take({ cpus: 16 })
  assert.equal(taking.cpus, 7)
  assert.deepEqual([machine.cpuDivider.offered.cpus, machine.told], [1, 1])
})

test('slots: a manual limit applies to both mesh builds and local builds', () => {
  const machine = new Machine()
  using taking = machine.cpuPool.take({ cpus: 16 })
  assert.equal(taking.cpus, 8)
  assert.equal(machine.cpuDivider.offered.cpus, 0)
  machine.decide({ cpus: 3, cause: 'person' })
  assert.equal(taking.cpus, 3)
  machine.decide({ cpus: 0, cause: 'person' })
  assert.deepEqual([taking.cpus, machine.cpuDivider.offered.cpus], [1, 0], 'it runs all the same')
})
