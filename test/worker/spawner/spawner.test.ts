/** The spawner by itself: whom it pauses, and what it needs of the kernel. */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { statOf } from '../../../src/proc/process-stat.ts'
import { findSandboxHelper } from '../../../src/worker/sandbox/helper-program.ts'
import { Spawner } from '../../../src/worker/spawner/spawner.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { compileNoNamespaces } from '../../support/namespaces.ts'
import { placeHelper } from '../../support/programs.ts'

async function place() {
  const directory = directoryWith({})
  placeHelper(directory)
  return { directory, program: await findSandboxHelper(join(directory, 'sandbox')) }
}

const plain = (directory: string, ...argv: string[]): string[] => [
  'plain',
  'cwd',
  directory,
  ...argv.flatMap((arg) => ['arg', arg]),
  'end',
]

test('spawner: a pause does not match a later process with the same PID', async () => {
  const { directory, program } = await place()
  await using spawner = new Spawner(systemClock(), program, directory)
  const build = spawner.open('a', { onOutput() {} })
  const pid = (await build.start(plain(directory, '/bin/sleep', '1000'))) ?? assert.fail()
  const { startTicks } = statOf(pid) ?? assert.fail()
  const refused: number[] = []
  const listener = { onUnpaused: (one: number) => void refused.push(one), onExited() {} }

  spawner.pause({ pid, startTicks: startTicks - 1 }, listener)
  // Commands are carried out in their order.
  await spawner.makeFifos([])
  assert.match(readFileSync(`/proc/${pid}/status`, 'utf8'), /^TracerPid:\t0$/m)

  spawner.pause({ pid, startTicks }, listener)
  await until('it is paused', () => statOf(pid)?.state === 't')
  spawner.resume(pid)
  await until('it is resumed', () => statOf(pid)?.state === 'S')
  assert.deepEqual(refused, [])
})

test('spawner: on a kernel that is too old for the sandbox, a build runs and inherits no descriptor', async () => {
  const { directory, program } = await place()
  const wrapper = join(directory, 'on-old-kernel')
  const script = `#!/bin/sh\nexec ${compileNoNamespaces(directory)} linux-5.4 ${program} 9</dev/null\n`
  writeFileSync(wrapper, script, { mode: 0o755 })
  await using spawner = new Spawner(systemClock(), wrapper, directory)
  let output = ''
  const build = spawner.open('a', { onOutput: (_stream, bytes) => (output += String(bytes)) })
  await build.start(plain(directory, '/bin/ls', '/proc/self/fd'))
  await build.closed
  assert.equal((await build.over).code, 0)
  // The last one is the directory that `ls` reads.
  assert.equal(output, '0\n1\n2\n3\n')
})

test('spawner: the builds of one that hangs fail after a minute', async () => {
  const directory = directoryWith({})
  const program = join(directory, 'hanging')
  writeFileSync(program, '#!/bin/sh\nexec sleep 1000\n', { mode: 0o755 })
  const clock = new ManualClock()
  await using spawner = new Spawner(clock, program, directory)
  const build = spawner.open('a', { onOutput() {} })
  const started = build.start(plain(directory, '/bin/true'))
  while (spawner.problem === undefined) {
    clock.step(1_000)
    await setImmediate()
  }
  assert.equal(await started, undefined)
  assert.equal((await build.over).problem, 'the spawner did not answer for 60 s')
  assert(clock.nowMs() > 60_000)
})
