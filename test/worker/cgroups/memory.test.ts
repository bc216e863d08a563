/** Measuring the memory and disk usage of builds, and reporting OOM kills. */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { BuildCgroup } from '../../../src/worker/cgroups/build-group.ts'
import { kernelControlFiles } from '../../../src/worker/cgroups/control-files.ts'
import { MemoryMeter } from '../../../src/worker/cgroups/memory-meter.ts'
import { MemoryWatchdog } from '../../../src/worker/cgroups/memory-watch.ts'
import { processTreeMemory } from '../../../src/proc/process-memory.ts'
import { descendantsOf } from '../../../src/proc/process-tree.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { Builds } from '../builds.ts'
import { startedByThreads } from '../threaded-program.ts'

const MIB = 2 ** 20

/** Returns a command that briefly holds `mib` MiB of memory. */
const hold = (mib: number): string =>
  `perl -e 'my $x = "a" x (${mib} * 1024 * 1024); select undef, undef, undef, 0.7; print length $x'`

function spawnHolder(): { readonly pid: number; readonly kill: () => void } {
  const child = spawn(process.execPath, [
    '-e',
    'const held = Buffer.alloc(100 * 2 ** 20, 1); setTimeout(() => held, 1_000_000)',
  ])
  assert(child.pid !== undefined)
  return { pid: child.pid, kill: () => child.kill('SIGKILL') }
}

test('memory: all processes of a build count together @tools', async () => {
  await using builds = await Builds.open()
  const { outcome } = await builds.run(`${hold(60)} & ${hold(60)} & wait`)
  const { memory, usage } = outcome
  assert(memory !== undefined)
  // Building the string briefly takes twice its size.
  assert(memory.peakBytes > 110 * MIB && memory.peakBytes < 300 * MIB, `${memory.peakBytes}`)
  assert.equal(memory.isOut, false)
  if (builds.sandbox.method === 'helper') assert(usage.maxRssBytes < memory.peakBytes)
})

test('memory: unsandboxed builds are measured too @tools', async () => {
  await using builds = await Builds.open({ allowsSandbox: false })
  // An unsandboxed build starts before it joins its cgroup, so early allocations may be missed.
  const { outcome } = await builds.run(`sleep 0.2; ${hold(60)}`)
  assert((outcome.memory?.peakBytes ?? 0) > 55 * MIB)
})

test('memory: without a cgroup, children of every thread are counted @tools', async () => {
  const holder = `exec perl -e 'my $x = "a" x (100 * 1024 * 1024); sleep 1000'`
  const { pid } = spawn(process.execPath, ['-e', startedByThreads(2, holder)])
  assert(pid !== undefined)
  try {
    await until('both are counted', async () => (await processTreeMemory(pid)) > 200 * MIB)
  } finally {
    for (const one of [...descendantsOf(pid), pid]) killProcess(one)
  }
})

test('memory: without a cgroup, the node kills a build that exceeds its limit', async () => {
  const { pid, kill } = spawnHolder()
  const ended: string[] = []
  const meter = new MemoryMeter(systemClock(), new BuildCgroup(kernelControlFiles, {}), {
    watch: new MemoryWatchdog(1024 * MIB),
    limitBytes: 64 * MIB,
    onOver: () => ended.push('it'),
  })
  try {
    meter.start(pid)
    await until('its end', async () => ended.length > 0)
  } finally {
    kill()
  }
  const { isOut, peakBytes } = meter.end()
  assert.deepEqual([isOut, peakBytes > 64 * MIB, ended], [true, true, ['it']])
})

test('memory: mapped files are not counted @tools', async () => {
  using place = temporaryDirectory()
  const file = join(place.path, 'big')
  await writeFile(file, Buffer.alloc(100 * MIB, 'a'))
  const script =
    'open my $f, "<:mmap", $ARGV[0]; read $f, my $x, 1000 for 1 .. 100_000; print "read"; sleep 1000'
  const child = spawn('sh', ['-c', `exec perl -e '$| = 1; ${script}' ${file}`])
  try {
    await once(child.stdout, 'data')
    const text = await readFile(`/proc/${child.pid}/smaps_rollup`, 'utf8')
    assert(Number(/^Rss: +(\d+)/m.exec(text)?.[1]) > 90 * 1024, 'it is mapped')
    assert((await processTreeMemory(child.pid ?? 0)) < 50 * MIB)
  } finally {
    child.kill('SIGKILL')
  }
})

test('memory: the largest build is killed when the total exceeds the limit', () => {
  const ended: string[] = []
  const build = (name: string) => ({ limitBytes: Infinity, exceed: () => void ended.push(name) })
  const [small, large, later] = [build('small'), build('large'), build('later')]
  const watch = new MemoryWatchdog(100)
  watch.saw(small, 30)
  watch.saw(large, 60)
  assert.deepEqual(ended, [])
  watch.saw(later, 20)
  assert.deepEqual(ended, ['large'])
  watch.forget(large)
  watch.saw(small, 70)
  assert.deepEqual(ended, ['large'])
})

test('memory: the page cache is not counted', async (context) => {
  await using builds = await Builds.open()
  const { outcome } = await builds.run(
    'head -c 100000000 /dev/zero > big && cat big > /dev/null && sleep 0.6',
  )
  if (outcome.memory?.from !== 'cgroup') context.diagnostic('there are no control groups here')
  assert((outcome.memory?.peakBytes ?? 0) < 50 * MIB)
  assert((outcome.diskBytes ?? 0) >= 100_000_000)
})

test('memory: a build over its limit is OOM-killed, and this is reported @root', async (context) => {
  await using builds = await Builds.open()
  if (builds.executor.cgroupSupport.of.memory === undefined) {
    context.skip(
      `no control group can be made here: ${builds.executor.cgroupSupport.reasons.join('; ')}`,
    )
    return
  }
  const limited = { memoryLimitBytes: 64 * MIB }
  const within = await builds.run(hold(20), limited)
  assert.deepEqual(within.outcome.end, { kind: 'exited', code: 0 })
  assert.equal(within.outcome.memory?.isOut, false)
  // The shell outlives what it started: the build itself ends with an exit code.
  const beyond = await builds.run(`${hold(400)} || exit 7`, limited)
  assert.equal(beyond.outcome.memory?.isOut, true)
  assert.notDeepEqual(beyond.outcome.end, { kind: 'exited', code: 0 })
  // Ignore find's errors about other cgroups that disappear during the search.
  const ours = ['/sys/fs/cgroup', '-name', `build-a-${process.pid}x*`]
  await until('its groups are gone', () => spawnSync('find', ours).stdout.byteLength === 0)
})
