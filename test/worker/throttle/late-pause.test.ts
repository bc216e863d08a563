/** Tests a pause that arrives after the compiler has become another program, as when clang starts its linker. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { CompilerThrottle } from '../../../src/worker/throttle/compiler-throttle.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { until } from '../builds.ts'

test('throttle: a paused process that is no compiler any more is resumed', async () => {
  const directory = directoryWith({})
  const script = `cp /bin/sh ld; ./ld -c 'while :; do :; done' & sleep 0.03
    ./ld -c 'while [ ! -e turn ]; do :; done; exec sleep 100' & wait`
  const { pid = NaN } = spawn('/bin/sh', ['-c', script], { cwd: directory, detached: true })
  using stack = new DisposableStack()
  stack.defer(() => void process.kill(-pid, 'SIGKILL'))
  const paused = new Set<number>()
  const spawner = {
    pause: (one: number) => void paused.add(one),
    resume: (one: number) => void paused.delete(one),
  }
  const throttle = new CompilerThrottle(
    { clock: systemClock(), spawner: () => spawner, onError: assert.ifError },
    Infinity,
  )
  throttle.setCapacity({ cpus: 1, memoryBytes: 2 ** 30 })
  const share = { allotted: 1, isHard: false, hasQuota: false, isFrozen: false }
  stack.defer(
    throttle.add({
      ...{ pid, memoryLimitBytes: undefined, sampledBytes: () => 0, share: () => share },
      ...{ onLoad: () => undefined, onPaused: () => undefined },
    }),
  )
  await until('the second compiler is paused', () => paused.size === 1)
  writeFileSync(join(directory, 'turn'), '')
  await until('it is resumed', () => paused.size === 0)
})
