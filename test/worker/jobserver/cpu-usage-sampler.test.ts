/** Measuring a build's CPU usage, including children started by non-main threads. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { BuildCgroup } from '../../../src/worker/cgroups/build-group.ts'
import { kernelControlFiles, type ControlFiles } from '../../../src/worker/cgroups/control-files.ts'
import { CpuUsageSampler } from '../../../src/worker/jobserver/cpu-usage-sampler.ts'
import { descendantsOf } from '../../../src/proc/process-tree.ts'
import { killProcess } from '../../../src/proc/signal-processes.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { startedByThreads } from '../threaded-program.ts'
import { openByReading } from '../fake-cgroups.ts'

test('cpu-usage-sampler: children started by non-main threads are counted', async () => {
  const { pid } = spawn(process.execPath, ['-e', startedByThreads(2, 'while :; do :; done')])
  assert(pid !== undefined)
  try {
    await until('both children are there', () => descendantsOf(pid).length === 2)
    const usageSampler = new CpuUsageSampler(systemClock(), pid)
    await until('they are busy', () => {
      const busy = usageSampler.read()
      return busy !== undefined && busy.cpus > 0 && busy.runnable >= 2
    })
  } finally {
    for (const one of [...descendantsOf(pid), pid]) killProcess(one)
  }
})

test('cpu-usage-sampler: cgroup accounting takes precedence over process times', () => {
  const clock = new ManualClock()
  let countedMs = 5000
  const usageSampler = new CpuUsageSampler(clock, process.pid, () => countedMs)
  assert.equal(usageSampler.read(), undefined)
  clock.step(1000)
  countedMs += 3500
  assert.equal(usageSampler.read()?.cpus, 3.5)
})

test('cpu-usage-sampler: both cgroup v1 and v2 counters are read', () => {
  const counted = (file: string, text: string): number | undefined => {
    const files: ControlFiles = {
      ...kernelControlFiles,
      open: openByReading((path) => (path === `/group/${file}` ? text : undefined)),
    }
    return new BuildCgroup(files, { cpu: { version: 2, path: '/group' } }).cpuMs
  }
  assert.equal(counted('cpu.stat', 'usage_usec 1500\nuser_usec 900\n'), 1.5)
  assert.equal(counted('cpuacct.usage', '2500000\n'), 2.5)
  assert.equal(counted('cpu.shares', '1024\n'), undefined)
})

test('cpu-usage-sampler: a reused cgroup starts counting from zero', () => {
  let microseconds = 7000
  const files: ControlFiles = {
    ...kernelControlFiles,
    open: openByReading((path) =>
      path === '/group/cpu.stat' ? `usage_usec ${microseconds}\n` : undefined,
    ),
  }
  const cgroup = new BuildCgroup(files, { kill: { version: 2, path: '/group' } })
  for (const ms of [2, 3]) {
    assert.equal(cgroup.renew(), true)
    microseconds += 1000 * ms
    assert.equal(cgroup.cpuMs, ms)
  }
})
