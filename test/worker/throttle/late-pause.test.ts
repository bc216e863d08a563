/** Tests pauses that take effect late, with a spawner that only records its orders. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { statOf, TICK_MS } from '../../../src/proc/process-stat.ts'
import type { PauseListener } from '../../../src/worker/spawner/spawner.ts'
import {
  CompilerThrottle,
  mayTraceSandboxes,
} from '../../../src/worker/throttle/compiler-throttle.ts'
import { directoryWith } from '../../support/directory-with.ts'

/** Runs the script, in which `./ld` is a shell, as a build with one CPU. */
function throttled(t: TestContext, script: string, clock: Clock) {
  const directory = directoryWith({})
  const { pid = NaN } = spawn('/bin/sh', ['-c', `cp /bin/sh ld; ${script}`], {
    cwd: directory,
    detached: true,
  })
  const paused = new Set<number>()
  const scene = { isExcused: false, isBroken: false, errors: 0, refuse() {} }
  const spawner = {
    pause(one: { pid: number }, listener: PauseListener) {
      paused.add(one.pid)
      scene.refuse = () => listener.onUnpaused(one.pid)
    },
    resume: (one: number) => void paused.delete(one),
  }
  const throttle = new CompilerThrottle(
    { clock, spawner: () => spawner, onError: () => (scene.errors += 1) },
    Infinity,
  )
  throttle.setCapacity({ cpus: 1, memoryBytes: 2 ** 30 })
  const share = { allotted: 1, isHard: false, isFrozen: false }
  const remove = throttle.add({
    pid,
    memoryLimitBytes: undefined,
    sampledBytes: () => 0,
    share: () => (scene.isBroken ? assert.fail('the scan fails') : share),
    onLoad: () => undefined,
    onPaused: (longestCompileMs) => (scene.isExcused = longestCompileMs !== undefined),
  })
  t.after(() => {
    remove()
    process.kill(-pid, 'SIGKILL')
    if (!scene.isBroken) assert.equal(scene.errors, 0)
  })
  return { scene, paused, directory, turn: () => writeFileSync(join(directory, 'turn'), '') }
}

const UNTIL_TURN = 'while [ ! -e turn ]; do :; done'
const FOREVER = 'while :; do :; done'
const TWO_COMPILERS = `./ld -c '${FOREVER}' & ./ld -c '${FOREVER}' & wait`

test('throttle: a paused process that is no compiler any more is resumed, as when clang starts its linker', async (t) => {
  const script = `./ld -c '${FOREVER}' & sleep 0.03; ./ld -c '${UNTIL_TURN}; exec sleep 100' & wait`
  const { paused, turn } = throttled(t, script, systemClock())
  await until('the second compiler is paused', () => paused.size === 1)
  turn()
  await until('it is resumed', () => paused.size === 0)
})

test('throttle: the silence limit applies again when a failed scan has resumed all compilers', async (t) => {
  const { scene, paused } = throttled(t, TWO_COMPILERS, systemClock())
  await until('a compiler is paused', () => scene.isExcused)
  scene.isBroken = true
  await until('it is resumed', () => paused.size === 0)
  assert.equal(scene.isExcused, false)
})

test('throttle: a pause that was refused does not suspend the silence limit', async (t) => {
  const { scene } = throttled(t, TWO_COMPILERS, systemClock())
  await until('a compiler is paused', () => scene.isExcused)
  scene.isBroken = true
  scene.refuse()
  assert.equal(scene.isExcused, false)
})

test('throttle: a compiler that ran on until a late pause is resumed when its turn comes', async (t) => {
  let nowMs = 0
  let scan = (): void => undefined
  const clock: Clock = {
    ...systemClock(),
    nowMs: () => nowMs,
    setTimer: (_delayMs, callback) => {
      scan = callback
      return { cancel: () => undefined }
    },
  }
  const pass = (ms: number): void => {
    nowMs += ms
    scan()
  }
  const script = `./ld -c '${UNTIL_TURN}' & first=$!; sleep 0.03; ./ld -c '${FOREVER}' &
    wait $first; : >ended; wait`
  const { paused, directory, turn } = throttled(t, script, clock)
  await until('the second compiler is paused', () => {
    pass(10)
    return paused.size === 1
  })
  const [second = NaN] = paused
  const cpuMs = (): number => (statOf(second)?.ownTicks ?? 0) * TICK_MS
  const before = cpuMs()
  turn()
  await until('the first has ended', () => existsSync(join(directory, 'ended')))
  await until('the second has run on', () => cpuMs() > before + 200)
  pass(1_000)
  assert.deepEqual([...paused], [])
})

test('throttle: root in a container cannot pause without SYS_PTRACE', () => {
  const may = (mask: string): boolean => mayTraceSandboxes(`Name:\tmesh-node\nCapEff:\t${mask}\n`)
  // Docker's default with SYS_ADMIN and NET_ADMIN, the same with SYS_PTRACE, and an ordinary user.
  assert.deepEqual(['00000000a82435fb', '00000000a82c35fb', '0000000000000000'].map(may), [
    false,
    true,
    true,
  ])
})
