/** How each policy turns sensor readings into the resources offered to builds. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import {
  CPU_DECREASE_DELAY_MS,
  INITIAL_POLICY_STATE,
  WORKER_POLICIES,
  evaluateWorkerPolicy,
  CPU_INCREASE_DELAY_MS,
  type WorkerPolicyDecision,
  type CpuOverride,
  type PolicySettings,
  type WorkerPolicyState,
} from '../../../src/node/config/policy.ts'
import {
  EMPTY_LOAD_SAMPLE,
  type UserPresence,
  type MachineLoadSample,
} from '../../../src/node/config/machine-load-sample.ts'
import type { LocalTime } from '../../../src/base/week-hours.ts'

const GIB = 1024 ** 3
const MACHINE = { cpus: 16, memoryBytes: 32 * GIB }
const MONDAY_NOON: LocalTime = { day: 0, minute: 720 }
const QUIET: MachineLoadSample = {
  ...EMPTY_LOAD_SAMPLE,
  presence: { kind: 'nobody' },
  cpus: 16,
  foreignCpus: 0,
  memoryStall: 0,
  memoryBytes: 31 * GIB,
  isOnBattery: false,
}
const ann = (idleMs: number | undefined): UserPresence => ({
  kind: 'somebody',
  who: 'ann',
  where: 'tty2',
  idleMs,
})

function settings(more: Partial<PolicySettings> = {}): PolicySettings {
  return {
    name: 'when-idle',
    owner: { cpus: 2, memoryBytes: undefined, idleAfterMs: 600_000, isBatteryFine: false },
    windows: [],
    ...more,
  }
}

/** A machine under one policy, sampled every two seconds. */
class Looked {
  readonly settings: PolicySettings
  nowMs = 0
  state: WorkerPolicyState = INITIAL_POLICY_STATE
  override: CpuOverride | undefined
  localTime = MONDAY_NOON

  constructor(of: PolicySettings) {
    this.settings = of
  }

  see(more: Partial<MachineLoadSample> = {}, forMs = 0): WorkerPolicyDecision {
    let decision = this.#step(more)
    for (let leftMs = forMs; leftMs > 0; leftMs -= 2000) {
      this.nowMs += 2000
      decision = this.#step(more)
    }
    return decision
  }

  #step(more: Partial<MachineLoadSample>): WorkerPolicyDecision {
    const { state, decision } = evaluateWorkerPolicy(this.state, {
      settings: this.settings,
      machine: MACHINE,
      reading: { ...QUIET, ...more },
      localTime: this.localTime,
      override: this.override,
      nowMs: this.nowMs,
    })
    this.state = state
    return decision
  }
}

test('policy: dedicated offers the whole machine regardless of users and load', () => {
  const looked = new Looked(settings({ name: 'dedicated' }))
  const { cpus, memoryBytes, cause } = looked.see({
    presence: ann(0),
    foreignCpus: 16,
    memoryBytes: GIB,
    isOnBattery: true,
  })
  assert.deepEqual([cpus, memoryBytes, cause], [16, 32 * GIB, 'all'])
})

test('policy: disabled offers no CPUs', () => {
  assert.equal(new Looked(settings({ name: 'disabled' })).see().cpus, 0)
})

test('policy: when-idle yields CPUs as soon as a user is active, and offers all once they are idle', () => {
  const looked = new Looked(settings())
  assert.equal(looked.see().cpus, 16)
  const home = looked.see({ presence: ann(400) })
  assert.deepEqual([home.cpus, home.cause], [2, 'owner'])
  assert.equal(home.reason, 'ann is at the machine (tty2, idle 0 s)')
  assert.equal(looked.see({ presence: ann(599_000) }).cpus, 2, 'a second too early')
  assert.equal(looked.see({ presence: ann(599_000) }).reason.includes('idle 9 min'), true)
  assert.equal(looked.see({ presence: ann(600_000) }).cpus, 16)
})

test('policy: a user with an unknown idle time counts as active', () => {
  const { cpus, reason } = new Looked(settings()).see({ presence: ann(undefined) })
  assert.deepEqual([cpus, reason], [2, 'ann is logged in (tty2)'])
})

test('policy: if user activity is unknown, the minimum of CPUs is offered and the reason is reported', () => {
  const { cpus, cause, reason } = new Looked(settings()).see({
    presence: { kind: 'unknown' },
    missing: ['no logind', 'no console'],
  })
  assert.deepEqual([cpus, cause], [2, 'unknown'])
  assert.match(reason, /no logind; no console/)
  const first = new Looked(settings()).see({ presence: { kind: 'unknown' } })
  assert.equal(first.reason, 'checking for an interactive user')
})

test('policy: load from other processes limits builds until a minute after it ends', () => {
  const looked = new Looked(settings())
  assert.equal(looked.see().cpus, 16)
  assert.equal(looked.see({ foreignCpus: 8 }, 2000).cpus, 2, 'the second look')
  assert.equal(looked.see({}, 58_000).cpus, 2, 'quiet for less than a minute')
  const { cpus, cause } = looked.see({}, 30_000)
  assert.deepEqual([cpus, cause], [16, 'all'])
})

test('policy: the minimum is offered until other load has first been measured', () => {
  const looked = new Looked(settings())
  assert.deepEqual([looked.see({ foreignCpus: 'soon' }).cause], ['unknown'])
  assert.equal(looked.see({ foreignCpus: 0 }).cpus, 16)
})

test('policy: battery power and memory pressure limit builds', () => {
  const looked = new Looked(settings())
  assert.deepEqual(looked.see({ isOnBattery: true }).cause, 'battery')
  const fine = settings({ owner: { ...settings().owner, isBatteryFine: true } })
  assert.equal(new Looked(fine).see({ isOnBattery: true }).cpus, 16)
  assert.deepEqual(looked.see({ memoryStall: 0.3 }).cause, 'memory')
  assert.equal(looked.see({ memoryStall: 0 }, 28_000).cause, 'memory', 'for half a minute more')
  assert.equal(looked.see({ memoryStall: 0 }, 4000).cause, 'all')
  assert.equal(looked.see({ memoryBytes: -1 }).cause, 'memory', 'nothing is free')
})

test('policy: proportional offers the unused CPUs, shrinking quickly and growing slowly', () => {
  const looked = new Looked(settings({ name: 'proportional' }))
  assert.equal(looked.see().cpus, 16)
  const later = looked.see({ foreignCpus: 10 }, 4000)
  assert.ok(later.cpus <= 10, `down to ${later.cpus} after 4 s`)
  const settled = looked.see({ foreignCpus: 10 }, 30_000)
  assert.deepEqual([settled.cpus, settled.cause], [6, 'share'])
  assert.equal(settled.reason, 'CPUs not used by other processes (they use 10.0 cpus)')
  assert.ok(looked.see({}, 2000).cpus < 16, 'not at once')
  assert.equal(looked.see({}, 60_000).cpus, 16)
  assert.equal(looked.see({ foreignCpus: 16 }, 60_000).cpus, 2, 'the least')
})

test('policy: offered memory changes in large steps, and is capped while a user is active', () => {
  const looked = new Looked(settings())
  assert.equal(looked.see({ memoryBytes: 20 * GIB }).memoryBytes, 20 * GIB)
  assert.equal(looked.see({ memoryBytes: 19 * GIB }).memoryBytes, 20 * GIB, 'by less than a step')
  assert.equal(looked.see({ memoryBytes: 17 * GIB }).memoryBytes, 17 * GIB)
  const limited = new Looked(settings({ owner: { ...settings().owner, memoryBytes: 4 * GIB } }))
  assert.equal(limited.see({ presence: ann(0) }).memoryBytes, 4 * GIB)
  assert.equal(limited.see().memoryBytes, 31 * GIB)
})

test('policy: the first matching time window sets its CPU limit or policy', () => {
  const looked = new Looked(
    settings({
      name: 'dedicated',
      windows: [
        { days: [0], from: 540, to: 1080, cpus: 4, policy: undefined },
        { days: [0, 1], from: 0, to: 1440, cpus: undefined, policy: 'disabled' },
      ],
    }),
  )
  assert.deepEqual([looked.see().cpus, looked.see().cause], [4, 'window'])
  looked.localTime = { day: 0, minute: 1080 }
  assert.deepEqual([looked.see().cpus, looked.see().policy], [0, 'disabled'])
  looked.localTime = { day: 2, minute: 600 }
  assert.equal(looked.see().cpus, 16)
})

test("policy: a manual limit overrides everything, up to the machine's CPU count", () => {
  const looked = new Looked(settings({ name: 'disabled' }))
  looked.override = { cpus: 5, untilMs: null }
  assert.deepEqual([looked.see().cpus, looked.see().cause], [5, 'person'])
  looked.override = { cpus: 100, untilMs: null }
  assert.equal(looked.see().cpus, 16)
  looked.override = { cpus: 0, untilMs: null }
  assert.equal(looked.see().cpus, 0)
  looked.override = undefined
  assert.equal(looked.see().cause, 'disabled')
})

const seen = fc.record({
  presence: fc.oneof(
    fc.constant<UserPresence>({ kind: 'nobody' }),
    fc.constant<UserPresence>({ kind: 'unknown' }),
    fc.nat(1_200_000).map(ann),
  ),
  cpus: fc.constantFrom(undefined, 8, 16, 64),
  foreignCpus: fc.oneof(
    fc.double({ min: 0, max: 80, noNaN: true }),
    fc.constant('soon' as const),
    fc.constant(undefined),
  ),
  memoryStall: fc.oneof(fc.double({ min: 0, max: 1, noNaN: true }), fc.constant(undefined)),
  memoryBytes: fc.oneof(fc.integer({ min: -GIB, max: 64 * GIB }), fc.constant(undefined)),
  isOnBattery: fc.constantFrom(undefined, false, true),
})

test("policy: for any readings, CPUs and memory stay between 0 and the machine's size", async () => {
  await fc.assert(
    fc.property(
      fc.constantFrom(...WORKER_POLICIES),
      fc.nat(32),
      fc.array(seen, { maxLength: 40 }),
      fc.option(fc.nat(64), { nil: undefined }),
      (name, ownerCpus, looks, set) => {
        const looked = new Looked(
          settings({ name, owner: { ...settings().owner, cpus: ownerCpus } }),
        )
        if (set !== undefined) looked.override = { cpus: set, untilMs: null }
        for (const more of looks) {
          const { cpus, memoryBytes } = looked.see(more, 2000)
          assert.ok(Number.isInteger(cpus) && cpus >= 0 && cpus <= MACHINE.cpus, `${cpus} cpus`)
          assert.ok(memoryBytes >= 0 && memoryBytes <= MACHINE.memoryBytes, `${memoryBytes} bytes`)
        }
      },
    ),
  )
})

test('policy: for any load, changes of the CPU count are rate-limited', async () => {
  await fc.assert(
    fc.property(
      fc.array(fc.double({ min: 0, max: 16, noNaN: true }), { maxLength: 100 }),
      (loads) => {
        const looked = new Looked(settings({ name: 'proportional' }))
        let before = looked.see().cpus
        let changedAtMs = 0
        for (const foreignCpus of loads) {
          looked.nowMs += 500
          const { cpus } = looked.see({ foreignCpus })
          if (cpus !== before) {
            const tookMs = looked.nowMs - changedAtMs
            assert.ok(
              tookMs >= (cpus > before ? CPU_INCREASE_DELAY_MS : CPU_DECREASE_DELAY_MS),
              `${before} → ${cpus} in ${tookMs} ms`,
            )
            changedAtMs = looked.nowMs
          }
          before = cpus
        }
      },
    ),
  )
})

test('policy: under a steady load the CPU count settles and does not oscillate', async () => {
  await fc.assert(
    fc.property(fc.double({ min: 0, max: 16, noNaN: true }), (foreignCpus) => {
      const looked = new Looked(settings({ name: 'proportional' }))
      const { cpus } = looked.see({ foreignCpus }, 120_000)
      for (let look = 0; look < 50; look += 1)
        assert.equal(looked.see({ foreignCpus }, 2000).cpus, cpus)
    }),
  )
})
