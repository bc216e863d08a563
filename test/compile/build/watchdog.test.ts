/** How long a build waits for the mesh, and which cancels fail it. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { messageOf } from '../../../src/base/errors.ts'
import { cancellationOf, CancelledByUser } from '../../../src/compile/build/cancellation.ts'
import { MeshWatchdog, WAIT_LIMITS } from '../../../src/compile/build/watchdog.ts'
import { SimClock } from '../../sim/sim-clock.ts'

const HEALTHY = { isFrozen: false, hasRoot: true, hasParent: true, isWorking: true }
const never = () => new Promise<never>(() => undefined)

function watch(given: Partial<typeof HEALTHY>) {
  const mesh = { ...HEALTHY, ...given }
  const clock = new SimClock()
  const probe = async () =>
    mesh.isFrozen
      ? never()
      : {
          root: { name: null, peerId: null, connected: mesh.hasRoot },
          parents: [{ address: '', connected: mesh.hasParent, error: null, code: null, hints: [] }],
          cpus: { total: 0, busy: 0 },
        }
  const watchdog = new MeshWatchdog(
    { clock, probe, isWorking: () => mesh.isWorking, onChange() {} },
    WAIT_LIMITS,
  )
  const errors: string[] = []
  const wait = () =>
    void watchdog.guard(never).catch((error: unknown) => errors.push(messageOf(error)))
  const after = async (seconds: number) => {
    const untilMs = clock.nowMs() + seconds * 1000
    do await nextTurn()
    while (clock.step(untilMs))
    return errors.splice(0)
  }
  return { mesh, wait, after }
}

test('cc: a remote compile may take an hour', async () => {
  const { wait, after } = watch({})
  wait()
  assert.deepEqual(await after(3_600), [])
})

for (const [what, fault, seconds, reason] of [
  ['a frozen node', { isFrozen: true }, 10, 'the node has not answered for 10 s'],
  ['a silent root', { hasRoot: false }, 20, 'the root cannot be reached'],
  ['a node that is alone', { hasParent: false }, 20, 'the root cannot be reached'],
  [
    'a stalled mesh',
    { isWorking: false },
    60,
    'the mesh has run no job of this build for 60 s; see mesh status',
  ],
] as const)
  test(`cc: a build waits once for ${what}, and uses the mesh again when it is back`, async () => {
    const { mesh, wait, after } = watch(fault)
    wait()
    assert.deepEqual([await after(seconds - 1), await after(1)], [[], [reason]])
    await after(290)
    wait()
    assert.deepEqual(await after(0), [reason])
    Object.assign(mesh, HEALTHY)
    await after(12)
    wait()
    assert.deepEqual(await after(100), [])
  })

test("cc: only a cancel that mesh has not caused is a person's", () => {
  for (const [state, own, expected] of [
    ['cancelled', [], true],
    ['cancelled', ['j-1'], true],
    ['running', [], true],
    ['cancelled', ['r-1'], false],
    ['running', ['j-1'], false],
    // The root closes the request of a client that has slept for minutes.
    ['failed', [], false],
    ['done', [], false],
  ] as const) {
    const error = cancellationOf({ id: 'r-1', state }, 'j-1', new Set<string>(own))
    assert.equal(error instanceof CancelledByUser, expected, `${state} ${own.join()}`)
  }
})
