/** Whose load decides whether a CPU is idle. */
import assert from 'node:assert/strict'
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { IdleCpus } from '../../../src/compile/build/idle-cpus.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { temporaryDirectory } from '../../store/support.ts'

type Files = Record<string, string>

const stat = (ticks: number): string =>
  `cpu  9 9 9 9\n${[0, 0, ticks, 0].map((user, at) => `cpu${at} ${user} 0 0 7\n`).join('')}`
const MACHINE = {
  'proc/loadavg': '40.0 40.0 40.0 41/900 7',
  'proc/stat': stat(0),
  'proc/self/status': 'Cpus_allowed_list:\t0-3\n',
}

/** Returns the verdict after each state of the files. They are a second apart. */
function verdictsOf(...states: Files[]): boolean[] {
  using root = temporaryDirectory()
  const clock = new ManualClock()
  const idle = new IdleCpus(clock, root.path)
  return states.map((files) => {
    for (const [path, text] of Object.entries({ ...MACHINE, ...files })) {
      mkdirSync(dirname(join(root.path, path)), { recursive: true })
      writeFileSync(join(root.path, path), text)
    }
    clock.step(1_000)
    return idle.hasOne()
  })
}

test('idle CPUs: a whole machine is judged by its run queue', () => {
  assert.deepEqual(
    verdictsOf({ 'proc/loadavg': '0 0 0 5/90 7' }, { 'proc/loadavg': '9 9 9 4/90 7' }),
    [false, true],
  )
})

for (const [limit, filesAt] of Object.entries({
  'a quota of cgroup v2': (usedMs: number): Files => ({
    'proc/self/cgroup': '0::/ci/job\n',
    'proc/self/mountinfo': '30 24 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n',
    'sys/fs/cgroup/ci/cpu.max': '100000 100000\n',
    'sys/fs/cgroup/ci/cpu.stat': `usage_usec ${usedMs * 1000}\nuser_usec 1\n`,
  }),
  'a quota of cgroup v1': (usedMs: number): Files => ({
    'proc/self/cgroup': '2:cpuacct:/ci\n1:cpu:/ci\n',
    'proc/self/mountinfo': [
      '31 24 0:28 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu',
      '31 24 0:28 / /sys/fs/cgroup/cpuacct rw - cgroup cgroup rw,cpuacct',
    ].join('\n'),
    'sys/fs/cgroup/cpu/ci/cpu.cfs_quota_us': '20000\n',
    'sys/fs/cgroup/cpu/ci/cpu.cfs_period_us': '20000\n',
    'sys/fs/cgroup/cpuacct/ci/cpuacct.usage': `${usedMs * 1e6}\n`,
  }),
  'one of the CPUs': (usedMs: number): Files => ({
    'proc/self/status': 'Cpus_allowed_list:\t2\n',
    'proc/stat': stat(usedMs / 10),
  }),
}))
  test(`idle CPUs: with ${limit}, only the own use counts`, () => {
    assert.deepEqual(verdictsOf(...[0, 100, 1_000, 1_200].map(filesAt)), [true, true, false, true])
  })
