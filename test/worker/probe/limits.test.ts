/** CPU and memory limits from cgroups: v1, v2, nested and in containers. */
import assert from 'node:assert/strict'
import { availableParallelism, totalmem } from 'node:os'
import { test } from 'node:test'
import {
  probeCpuCount,
  probeMemoryBytes,
  probeSwapBytes,
} from '../../../src/worker/probe/limits.ts'
import { makeRoot } from './roots.ts'
import { findHierarchies } from '../../../src/io/fs/cgroup-hierarchies.ts'
import { readOrEmptySync } from '../../../src/io/fs/read-or-empty.ts'
import { probeCgroups } from '../../../src/worker/probe/cgroups.ts'

interface Case {
  readonly what: string
  readonly files: Readonly<Record<string, string>>
  readonly cpus: readonly [number, string]
  readonly memory: readonly [number, string]
}

const ALL_CPUS = [availableParallelism(), 'CPUs that this process may run on'] as const
const ALL_MEMORY = [totalmem(), 'memory of the machine'] as const

const CASES: readonly Case[] = [
  { what: 'no cgroups', files: {}, cpus: ALL_CPUS, memory: ALL_MEMORY },
  {
    what: 'version 2: the tightest of the groups above counts',
    files: {
      'proc/self/cgroup': '0::/a/b\n',
      'proc/self/mountinfo': '30 24 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n',
      'sys/fs/cgroup/a/b/cpu.max': 'max 100000\n',
      'sys/fs/cgroup/a/cpu.max': '50000 100000\n',
      'sys/fs/cgroup/a/b/memory.max': 'max\n',
      'sys/fs/cgroup/memory.max': '1000000\n',
    },
    cpus: [1, '/sys/fs/cgroup/a/cpu.max'],
    memory: [1_000_000, '/sys/fs/cgroup/memory.max'],
  },
  {
    what: 'version 1: each controller has a hierarchy of its own',
    files: {
      'proc/self/cgroup': '4:memory:/x\n3:cpu,cpuacct:/x\n0::/\n',
      'proc/self/mountinfo': [
        '31 24 0:28 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory',
        '31 24 0:28 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct',
      ].join('\n'),
      'sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_quota_us': '100000',
      'sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_period_us': '100000',
      'sys/fs/cgroup/memory/x/memory.limit_in_bytes': '2000000',
      'sys/fs/cgroup/memory/memory.limit_in_bytes': '9223372036854771712',
    },
    cpus: [1, '/sys/fs/cgroup/cpu,cpuacct/x/cpu.cfs_quota_us'],
    memory: [2_000_000, '/sys/fs/cgroup/memory/x/memory.limit_in_bytes'],
  },
  {
    what: 'version 1: no quota is -1',
    files: {
      'proc/self/cgroup': '3:cpu:/x\n',
      'proc/self/mountinfo': ['31 24 0:28 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu'].join(
        '\n',
      ),
      'sys/fs/cgroup/cpu/x/cpu.cfs_quota_us': '-1',
      'sys/fs/cgroup/cpu/x/cpu.cfs_period_us': '100000',
    },
    cpus: ALL_CPUS,
    memory: ALL_MEMORY,
  },
  {
    what: 'a container sees its own group as the top, under a path that it does not see',
    files: {
      'proc/self/cgroup': '0::/kubepods/pod1/c1\n',
      'proc/self/mountinfo':
        '30 24 0:27 /kubepods/pod1/c1 /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n',
      'sys/fs/cgroup/cpu.max': '20000 100000\n',
      'sys/fs/cgroup/memory.max': '536870912\n',
    },
    cpus: [1, '/sys/fs/cgroup/cpu.max'],
    memory: [536_870_912, '/sys/fs/cgroup/memory.max'],
  },
  {
    what: 'the hierarchy may be mounted anywhere',
    files: {
      'proc/self/cgroup': '0::/a\n',
      'proc/self/mountinfo': '30 24 0:27 / /my\\040groups rw - cgroup2 cgroup2 rw\n',
      'my groups/a/memory.max': '1000000\n',
    },
    cpus: ALL_CPUS,
    memory: [1_000_000, '/my groups/a/memory.max'],
  },
]

for (const [own, mounted] of [
  ['/other', '/box'],
  ['/boxes', '/box'],
  ['/../other', '/'],
])
  test(`limits: a mount of the cgroup ${mounted} says nothing about a process in ${own}`, async () => {
    await using root = await makeRoot({
      'proc/self/cgroup': `0::${own}\n`,
      'proc/self/mountinfo': `30 24 0:27 ${mounted} /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n`,
      'sys/fs/cgroup/memory.max': '1000000\n',
    })
    assert.deepEqual(
      findHierarchies((path) => readOrEmptySync(root.path, path)),
      [],
    )
    assert.equal(probeMemoryBytes(root.path).value, totalmem())
    assert.equal((await probeCgroups(root.path)).version, 'none')
  })

for (const { what, files, cpus, memory } of CASES)
  test(`limits: CPU and memory limits are read from cgroups: ${what}`, async () => {
    await using root = await makeRoot(files)
    const known = ([value, how]: readonly [number, string]): unknown => ({
      value,
      source: 'probed',
      how,
    })
    assert.deepEqual(probeCpuCount(root.path), known(cpus))
    assert.deepEqual(probeMemoryBytes(root.path), known(memory))
  })

test('limits: a machine without /proc/meminfo has no swap, and says why', async () => {
  await using root = await makeRoot()
  assert.deepEqual(probeSwapBytes(root.path), {
    value: 0,
    source: 'probed',
    how: 'not in /proc/meminfo',
  })
  await using other = await makeRoot({ 'proc/meminfo': 'MemTotal: 9 kB\nSwapTotal:   2048 kB\n' })
  assert.equal(probeSwapBytes(other.path).value, 2_097_152)
})
