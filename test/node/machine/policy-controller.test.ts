/** The controller of a node's resource policy: sampling, status notes and manual overrides. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import { PolicyController, SAMPLE_MS } from '../../../src/node/machine/policy-controller.ts'
import type { PolicySettings } from '../../../src/node/config/policy.ts'
import {
  EMPTY_LOAD_SAMPLE,
  type MachineLoadSample,
} from '../../../src/node/config/machine-load-sample.ts'
import { localTimeIn } from '../../base/local-time.ts'
import { ManualClock } from '../manual-clock.ts'

const DEDICATED: PolicySettings = {
  name: 'dedicated',
  owner: { cpus: 1, memoryBytes: undefined, idleAfterMs: 600_000, isBatteryFine: false },
  windows: [],
}
const IDLE: PolicySettings = { ...DEDICATED, name: 'when-idle' }
const NOBODY: MachineLoadSample = { ...EMPTY_LOAD_SAMPLE, presence: { kind: 'nobody' } }
const ANN: MachineLoadSample = {
  ...EMPTY_LOAD_SAMPLE,
  presence: { kind: 'somebody', who: 'ann', where: 'tty2', idleMs: 4000 },
}
const HOUR = 3_600_000

class Kept implements Disposable {
  readonly clock = new ManualClock()
  reading = NOBODY
  looks = 0
  changes = 0
  cpusOfMachine = 16
  readonly policyController: PolicyController

  constructor(settings: PolicySettings) {
    this.policyController = new PolicyController(
      {
        clock: this.clock,
        log: pino({ level: 'silent' }),
        read: () => {
          this.looks += 1
          return Promise.resolve(this.reading)
        },
        machine: () => ({ cpus: this.cpusOfMachine, memoryBytes: 1024 }),
        localTimeOf: localTimeIn('UTC'),
        onChange: () => (this.changes += 1),
      },
      settings,
    )
  }

  async step(ms: number): Promise<void> {
    this.clock.step(ms)
    await settle()
  }

  get cpus(): number {
    return this.policyController.decision.cpus
  }

  [Symbol.dispose](): void {
    this.policyController[Symbol.dispose]()
  }
}

/** Lets pending promises settle. */
const settle = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

test('policy controller: a dedicated machine is sampled only once', async () => {
  using kept = new Kept(DEDICATED)
  await kept.policyController.start()
  assert.deepEqual([kept.cpus, kept.changes, kept.clock.pendingMs()], [16, 0, []])
  assert.deepEqual(kept.policyController.note, {
    name: 'dedicated',
    cpus: 16,
    of: 16,
    wholeMemoryBytes: 1024,
    reason: 'all of it is for builds',
  })
})

test('policy controller: a returning user is detected at the next sample and given as the reason', async () => {
  using kept = new Kept(IDLE)
  assert.equal(kept.cpus, 1, 'nothing was looked at yet')
  await kept.policyController.start()
  assert.deepEqual([kept.cpus, kept.changes], [16, 1])
  kept.reading = ANN
  await kept.step(SAMPLE_MS)
  assert.deepEqual([kept.cpus, kept.changes], [1, 2])
  assert.equal(kept.policyController.note.reason, 'ann is at the machine (tty2, idle 4 s)')
  await kept.step(SAMPLE_MS)
  assert.equal(kept.changes, 2, 'nothing changed')
  assert.equal(kept.looks, 3)
})

test('policy controller: a manual CPU limit overrides the policy until it expires', async () => {
  using kept = new Kept(DEDICATED)
  await kept.policyController.start()
  kept.policyController.setCpuOverride({ cpus: 4, leftMs: 2 * HOUR })
  assert.deepEqual([kept.cpus, kept.changes], [4, 1])
  assert.equal(kept.policyController.note.reason, 'set with mesh slots; until 02:00')
  // The same limit is resent with less time left.
  await kept.step(HOUR)
  kept.policyController.setCpuOverride({ cpus: 4, leftMs: HOUR })
  assert.deepEqual([kept.cpus, kept.changes], [4, 1])
  await kept.step(HOUR)
  assert.deepEqual([kept.cpus, kept.changes], [16, 2])
  kept.policyController.setCpuOverride({ cpus: 2, leftMs: null })
  assert.equal(kept.policyController.note.reason, 'set with mesh slots')
  kept.policyController.setCpuOverride(undefined)
  assert.equal(kept.cpus, 16)
  kept.policyController.setCpuOverride({ cpus: 2, leftMs: 0 })
  assert.equal(kept.cpus, 16, 'it was over when it was heard of')
})

test('policy controller: time windows apply on schedule, and the status shows when they end', async () => {
  using kept = new Kept({
    ...DEDICATED,
    // The clock begins on Thursday, 1 January 1970, at midnight.
    windows: [{ days: [3], from: 540, to: 1080, cpus: 4, policy: undefined }],
  })
  await kept.policyController.start()
  assert.equal(kept.policyController.note.reason, 'all of it is for builds; other hours from 09:00')
  await kept.step(9 * HOUR)
  assert.equal(kept.cpus, 4)
  assert.deepEqual(
    [kept.policyController.note.reason, kept.policyController.note.untilWall],
    ['the limit of these hours; until 18:00', 18 * HOUR],
  )
  await kept.step(9 * HOUR)
  assert.equal(kept.cpus, 16)
  assert.equal(
    kept.policyController.note.reason,
    'all of it is for builds; other hours from thu 09:00',
  )
})

test('policy controller: CPUs added to the machine are offered to builds', async () => {
  using kept = new Kept(DEDICATED)
  await kept.policyController.start()
  kept.cpusOfMachine = 24
  kept.policyController.resized()
  assert.deepEqual([kept.cpus, kept.changes, kept.policyController.note.of], [24, 1, 24])
})

test('policy controller: a new policy applies at once', async () => {
  using kept = new Kept(DEDICATED)
  await kept.policyController.start()
  kept.reading = ANN
  kept.policyController.setPolicy(IDLE)
  assert.equal(kept.cpus, 1)
  await kept.step(0)
  assert.equal(kept.policyController.note.reason, 'ann is at the machine (tty2, idle 4 s)')
  kept.policyController.setPolicy(DEDICATED)
  assert.equal(kept.cpus, 16)
  await kept.step(0)
  assert.deepEqual(kept.clock.pendingMs(), [])
})

test('policy controller: a sensor failure gives the minimum of CPUs and is shown as the reason', async () => {
  using kept = new Kept(IDLE)
  await kept.policyController.start()
  const failing = new PolicyController(
    {
      clock: kept.clock,
      log: pino({ level: 'silent' }),
      read: () => Promise.reject(new Error('the eye is gone')),
      machine: () => ({ cpus: 16, memoryBytes: 1024 }),
      onChange: () => undefined,
    },
    IDLE,
  )
  await failing.start()
  assert.equal(failing.decision.cpus, 1)
  assert.match(failing.note.reason, /the eye is gone/)
  failing[Symbol.dispose]()
})

test('policy controller: stops sampling after disposal', async () => {
  const kept = new Kept(IDLE)
  await kept.policyController.start()
  kept[Symbol.dispose]()
  await kept.step(10 * SAMPLE_MS)
  assert.equal(kept.looks, 1)
})
