/** Placement and enforcement of build cgroups, on cgroup v1 and v2. */
import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import {
  kernelControlFiles,
  counterValue,
  type ControlFiles,
} from '../../../src/worker/cgroups/control-files.ts'
import type { BuildCgroup } from '../../../src/worker/cgroups/build-group.ts'
import { openExecutorCgroups } from '../../../src/worker/cgroups/executor-groups.ts'
import {
  CGROUP_CONTROLS,
  findParentCgroups,
  type CgroupControl,
} from '../../../src/worker/cgroups/parent-cgroups.ts'
import { findHierarchies } from '../../../src/io/fs/cgroup-hierarchies.ts'
import { liveStatOf } from '../../../src/proc/process-stat.ts'
import { FakeCgroups } from '../fake-cgroups.ts'
import { makeRoot } from '../probe/roots.ts'

/** Parent PIDs. 13 is a probe started by the daemon and 14 its child; 6 and 7 are an unrelated shell and its child. */
const PARENTS: Readonly<Record<number, number>> = { 14: 13, 13: 11, 12: 11, 11: 1, 7: 6, 6: 1 }
const OWNER = {
  self: 12,
  daemon: 11,
  name: 'mesh-x',
  parentOf: (pid: number) => PARENTS[pid],
}
const ALL = ['memory', 'processes', 'cpu', 'freeze', 'kill']
const SERVICE = '/system.slice/mesh-node.service'

/** Does what the first process of a build does for itself. */
function addProcess(cgroup: BuildCgroup, pid: number, files: ControlFiles): void {
  for (const path of cgroup.paths) files.write(join(path, 'cgroup.procs'), `${pid}`)
}

test('cgroups: a daemon alone in a delegated cgroup moves into a leaf to enable controllers', () => {
  const files = new FakeCgroups(SERVICE)
  files.prepare(SERVICE, { pids: [11, 12] })
  const { of, reasons } = findParentCgroups(files, OWNER)
  assert.deepEqual(Object.keys(of), ALL)
  assert.deepEqual(reasons, [])
  assert.equal(of.memory?.path, `/sys/fs/cgroup${SERVICE}/mesh-x`)
  assert.deepEqual(files.pidsIn(SERVICE), [])
  assert.deepEqual(files.pidsIn(`${SERVICE}/mesh-daemon`), [11, 12])
})

test("cgroups: the daemon's descendant processes move with it into the leaf cgroup", () => {
  for (const owner of [OWNER, { ...OWNER, self: 11, daemon: 1 }]) {
    const files = new FakeCgroups(SERVICE)
    files.prepare(SERVICE, { pids: [11, 12, 13, 14] })
    const { of } = findParentCgroups(files, owner)
    assert.equal(of.memory?.path, `/sys/fs/cgroup${SERVICE}/mesh-x`)
    assert.deepEqual(files.pidsIn(`${SERVICE}/mesh-daemon`), [11, 12, 13, 14])
  }
})

test("cgroups: a restarted executor reuses the daemon's leaf cgroup instead of nesting another", () => {
  const files = new FakeCgroups(`${SERVICE}/mesh-daemon`)
  files.prepare(`${SERVICE}/mesh-daemon`, { pids: [11, 12] })
  const { of } = findParentCgroups(files, OWNER)
  assert.equal(of.memory?.path, `/sys/fs/cgroup${SERVICE}/mesh-x`)
  assert.deepEqual(files.pidsIn(`${SERVICE}/mesh-daemon`), [11, 12])
})

test('cgroups: if unrelated processes share the cgroup, a sibling is created and no process is moved', () => {
  const session = '/user.slice/user-1000.slice/session-2.scope'
  const files = new FakeCgroups(session)
  files.prepare(session, { pids: [7, 11, 12] })
  const { of } = findParentCgroups(files, OWNER)
  assert.deepEqual(files.pidsIn(session), [7, 11, 12])
  assert.equal(of.memory?.path, '/sys/fs/cgroup/user.slice/user-1000.slice/mesh-x')
  assert.deepEqual(files.groups().filter((path) => path.endsWith('mesh-x')).length, 1)
  const closed = new FakeCgroups(session, { readOnly: (path) => path.endsWith('.slice') })
  closed.prepare(session, { pids: [7, 11, 12] })
  const within = findParentCgroups(closed, OWNER)
  assert.deepEqual(Object.keys(within.of), ['freeze', 'kill'])
  assert.match(
    within.reasons.join('\n'),
    /memory: the memory controller is not given to .*session-2/,
  )
  closed.write(`${within.of.kill?.path}/cgroup.procs`, '12')
})

test('cgroups: unavailable controllers are skipped, each with a reason', () => {
  const files = new FakeCgroups(SERVICE, { readOnly: () => true })
  files.prepare(SERVICE, { pids: [11, 12] })
  const { of, reasons } = findParentCgroups(files, OWNER)
  assert.deepEqual(of, {})
  assert.equal(reasons.length, ALL.length)
  for (const reason of reasons) assert.match(reason, /no cgroup of version 2 .*EACCES/)
  assert.deepEqual(files.pidsIn(SERVICE), [11, 12])
  const none: ControlFiles = { ...kernelControlFiles, read: () => undefined }
  const { reasons: told } = findParentCgroups(none, OWNER)
  assert.deepEqual([...new Set(told)], [`${CGROUP_CONTROLS.join(', ')}: no cgroups are mounted`])
})

test('cgroups: limits, weights and quotas are written to the cgroup v2 files', async () => {
  const files = new FakeCgroups(SERVICE)
  files.prepare(SERVICE, { pids: [process.pid, process.ppid] })
  const directory = mkdtempSync(join(tmpdir(), 'mesh-groups-'))
  const executorCgroups = openExecutorCgroups(directory, files)
  rmSync(directory, { recursive: true })
  const cgroup = executorCgroups.open({ attempt: 'a-1/../x', memoryBytes: 4096, processesMax: 77 })
  const at = cgroup.at.memory?.path.replace('/sys/fs/cgroup', '') ?? ''
  assert.match(at, /\/mesh-[0-9a-f]{16}-\d+\/build-a-1_\.\._x$/)
  const value = (name: string): string | undefined => files.value(`${at}/${name}`)
  assert.deepEqual(
    [value('memory.max'), value('memory.swap.max'), value('pids.max')],
    ['4096', '0', '77'],
  )
  const parent = at.slice(0, at.lastIndexOf('/'))
  assert(Number(files.value(`${parent}/memory.max`)) > 2 ** 26, 'all builds together')
  cgroup.setCpus(3, { hard: false })
  assert.deepEqual([value('cpu.weight'), value('cpu.max')], ['30', 'max 100000'])
  cgroup.setCpus(5000, { hard: true })
  assert.deepEqual([value('cpu.weight'), value('cpu.max')], ['10000', '500000000 100000'])
  for (const pid of [41, 42]) addProcess(cgroup, pid, files)
  assert.equal(cgroup.memoryHeldBytes, 1024, 'the file cache is no memory of the build')
  assert.equal(cgroup.freeze(true), true)
  assert.equal(value('cgroup.freeze'), '1')
  assert.equal(await cgroup.kill(systemClock()), 0)
  assert.deepEqual(files.killed, [41, 42])
  assert.equal(value('cgroup.freeze'), '0')
  await cgroup.remove(systemClock())
  executorCgroups.close()
  assert.deepEqual(
    files.groups().filter((path) => /\/(?:mesh-[0-9a-f]{16}-|build-|trial-)/.test(path)),
    [],
  )
})

test("cgroups: builds get the unit's memory less the reserve, although the daemon's leaf has no limit", async () => {
  const files = new FakeCgroups(`${SERVICE}/mesh-daemon`)
  files.prepare(`${SERVICE}/mesh-daemon`, { pids: [process.pid, process.ppid] })
  await using root = await makeRoot({
    'proc/self/cgroup': `0::${SERVICE}/mesh-daemon\n`,
    'proc/self/mountinfo': '30 24 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n',
    [`sys/fs/cgroup${SERVICE}/memory.max`]: `${900 * 2 ** 20}\n`,
    [`sys/fs/cgroup${SERVICE}/mesh-daemon/memory.max`]: 'max\n',
  })
  const { parentCgroups, memoryBytesMax } = openExecutorCgroups(root.path, files, root.path)
  assert.equal(memoryBytesMax, 644 * 2 ** 20)
  assert.equal(files.read(`${parentCgroups.of.memory?.path}/memory.max`), `${memoryBytesMax}`)
})

test('cgroups: without cgroup.kill (before Linux 5.14), processes are killed one by one', async () => {
  const files = new FakeCgroups(SERVICE, { isOld: true })
  files.prepare(SERVICE, { pids: [process.pid, process.ppid] })
  const directory = mkdtempSync(join(tmpdir(), 'mesh-groups-'))
  const executorCgroups = openExecutorCgroups(directory, files)
  rmSync(directory, { recursive: true })
  const cgroup = executorCgroups.open({ attempt: 'a', memoryBytes: undefined, processesMax: 9 })
  const child = spawn('sleep', ['1000'])
  assert(child.pid !== undefined)
  try {
    addProcess(cgroup, child.pid, files)
    assert.equal(cgroup.holdsAll, true)
    const ended = once(child, 'exit')
    assert.equal(await cgroup.kill(systemClock()), 0)
    assert.deepEqual(await ended, [null, 'SIGKILL'])
    const at = cgroup.at.freeze?.path.replace('/sys/fs/cgroup', '')
    assert.equal(files.value(`${at}/cgroup.freeze`), '0', 'it is not left frozen')
  } finally {
    child.kill('SIGKILL')
  }
})

test('cgroups: leftover processes are killed only by the next executor of the same data directory', async () => {
  const files = new FakeCgroups(SERVICE)
  files.prepare(SERVICE, { pids: [process.pid, process.ppid] })
  const directories = [0, 1].map(() => mkdtempSync(join(tmpdir(), 'mesh-groups-')))
  const [mine = '', other = ''] = directories
  addProcess(
    openExecutorCgroups(mine, files).open({
      attempt: 'a',
      memoryBytes: undefined,
      processesMax: 9,
    }),
    41,
    files,
  )
  addProcess(
    openExecutorCgroups(other, files).open({
      attempt: 'a',
      memoryBytes: undefined,
      processesMax: 9,
    }),
    43,
    files,
  )
  assert.equal(await openExecutorCgroups(mine, files).endLeft(systemClock()), 0)
  assert.deepEqual(files.killed, [41])
  for (const path of directories) rmSync(path, { recursive: true })
})

test("cgroups: empty cgroups of another data directory's dead executor are removed", async () => {
  const files = new FakeCgroups(SERVICE)
  files.prepare(SERVICE, { pids: [process.pid, process.ppid] })
  const directory = mkdtempSync(join(tmpdir(), 'mesh-groups-'))
  const executorCgroups = openExecutorCgroups(directory, files)
  rmSync(directory, { recursive: true })
  // No process has a number above 2 ** 22.
  const [idle, busy] = [1, 2].map((at) => `${SERVICE}/mesh-0123456789abcdef-${2 ** 22 + at}`)
  files.prepare(`${idle}/build-a`, { pids: [] })
  files.prepare(`${busy}/build-b`, { pids: [41] })
  await executorCgroups.endLeft(systemClock())
  const left = files.groups().filter((path) => path.includes('0123456789abcdef'))
  assert.deepEqual([left, files.killed], [[busy, `${busy}/build-b`], []])
})

/** Returns the real cgroup files, as if only one cgroup version were mounted. */
function onlyVersion(version: 1 | 2): ControlFiles {
  return {
    ...kernelControlFiles,
    read(path) {
      const text = kernelControlFiles.read(path)
      if (path !== '/proc/self/mountinfo') return text
      return text
        ?.split('\n')
        .filter((line) => line.includes(' - cgroup2 ') === (version === 2))
        .join('\n')
    },
  }
}

const found = {
  1: findHere(1),
  2: findHere(2),
} as const

/** Returns the controls that this machine supports with one cgroup version. */
function findHere(version: 1 | 2): readonly CgroupControl[] {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-groups-'))
  const executorCgroups = openExecutorCgroups(directory, onlyVersion(version))
  executorCgroups.close()
  rmSync(directory, { recursive: true })
  return CGROUP_CONTROLS.filter(
    (control) => executorCgroups.parentCgroups.of[control] !== undefined,
  )
}

/** Defines a test for each cgroup version that provides the needed controls here. */
function check(
  what: string,
  needs: readonly CgroupControl[],
  body: (bench: Bench, version: 1 | 2) => Promise<void>,
): void {
  const versions = ([1, 2] as const).filter((version) =>
    needs.every((control) => found[version].includes(control)),
  )
  for (const version of versions)
    test(`builds are controlled by real cgroups v${version}: ${what} @root`, async () => {
      await using bench = new Bench(version)
      await body(bench, version)
    })
  if (versions.length === 0)
    test(`builds are controlled by real cgroups: ${what} @root`, (context) =>
      context.skip(`no control groups for ${needs.join(' and ')} can be made here`))
}

/** Fixture with a data directory's cgroups and the processes started in them. */
class Bench implements AsyncDisposable {
  readonly clock = systemClock()
  readonly directory = mkdtempSync(join(tmpdir(), 'mesh-groups-'))
  readonly executorCgroups
  readonly #children: ChildProcess[] = []

  constructor(version: 1 | 2) {
    this.executorCgroups = openExecutorCgroups(this.directory, onlyVersion(version))
  }

  open(more: { readonly memoryBytes?: number; readonly processesMax?: number } = {}) {
    return this.executorCgroups.open({
      attempt: 'a-1',
      memoryBytes: more.memoryBytes,
      processesMax: more.processesMax,
    })
  }

  /** Starts a shell that runs `script` after it has been added to the cgroup. */
  async shell(script: string, cgroup: ReturnType<Bench['open']>): Promise<ChildProcess> {
    const child = spawn('/bin/sh', ['-c', `read line; ${script}`], {
      stdio: ['pipe', 'pipe', 'pipe'],
    })
    this.#children.push(child)
    assert(child.pid !== undefined)
    addProcess(cgroup, child.pid, kernelControlFiles)
    child.stdin?.end('go\n')
    return child
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.executorCgroups.endLeft(this.clock)
    for (const child of this.#children) child.kill('SIGKILL')
    this.executorCgroups.close()
    rmSync(this.directory, { recursive: true })
    const left = findHierarchies().flatMap(({ own }) =>
      kernelControlFiles
        .groupsIn(own)
        .filter((name) => this.executorCgroups.parentCgroups.of.kill?.path.endsWith(name)),
    )
    assert.deepEqual(left, [], 'nothing is left behind')
  }
}

check('forked and detached processes are killed', ['kill'], async (bench) => {
  const cgroup = bench.open()
  const shell = await bench.shell(
    'for i in 1 2 3 4 5; do (setsid sleep 1000 & exec env -i setsid sh -c "sleep 1000 & sleep 1000") & done; echo up; sleep 1000',
    cgroup,
  )
  await once(shell.stdout ?? shell, 'data')
  const kill = cgroup.at.kill?.path ?? ''
  await until('all are up', () => processes(kill).length > 10)
  const pids = processes(kill)
  assert.equal(await cgroup.kill(bench.clock), 0)
  for (const pid of pids) assert.equal(liveStatOf(pid), undefined)
  await cgroup.remove(bench.clock)
})

check(
  'a fork bomb is held by its limit of processes, and killed',
  ['processes', 'kill'],
  async (bench) => {
    const cgroup = bench.open({ processesMax: 40 })
    await bench.shell('bomb() { bomb | bomb & }; bomb; sleep 1000', cgroup)
    await until('it was refused processes', () => cgroup.refused > 0)
    assert(processes(cgroup.at.processes?.path ?? '').length <= 40)
    assert.equal(await cgroup.kill(bench.clock), 0)
    await cgroup.remove(bench.clock)
  },
)

check(
  'a frozen cgroup makes no progress until it is thawed',
  ['freeze', 'kill'],
  async (bench, version) => {
    const cgroup = bench.open()
    const shell = await bench.shell('while :; do :; done', cgroup)
    const ticks = (): number => ticksOf(shell.pid)
    await until('it runs', () => ticks() > 2)
    assert.equal(cgroup.freeze(true), true)
    const stateOf = (): string =>
      version === 2
        ? readFileSync(join(cgroup.at.freeze?.path ?? '', 'cgroup.events'), 'utf8')
        : readFileSync(join(cgroup.at.freeze?.path ?? '', 'freezer.state'), 'utf8')
    await until('it is frozen', () => /^(?:FROZEN|frozen 1)$/m.test(stateOf()))
    const before = ticks()
    // Spin for longer than a tick, during which the frozen process must use no CPU.
    const begin = process.cpuUsage().user
    while (process.cpuUsage().user - begin < 100_000) continue
    assert.equal(ticks(), before)
    cgroup.freeze(false)
    await until('it runs again', () => ticks() > before)
    cgroup.freeze(true)
    assert.equal(await cgroup.kill(bench.clock), 0, 'what is frozen is killed as well')
    await cgroup.remove(bench.clock)
  },
)

check('exceeding the memory limit kills the process', ['memory', 'kill'], async (bench) => {
  const cgroup = bench.open({ memoryBytes: 32 * 2 ** 20 })
  const shell = await bench.shell(`perl -e 'my $x = "a" x 200000000'; echo over`, cgroup)
  await once(shell.stdout ?? shell, 'data')
  assert(cgroup.oomKills > 0)
  await cgroup.kill(bench.clock)
  await cgroup.remove(bench.clock)
})

check('a hard CPU limit caps usage, and a CPU share does not', ['cpu', 'kill'], async (bench) => {
  const cgroup = bench.open()
  const throttled = (): number =>
    counterValue(
      kernelControlFiles.read(join(cgroup.at.cpu?.path ?? '', 'cpu.stat')),
      'nr_throttled',
    )
  cgroup.setCpus(0.05, { hard: true })
  const shell = await bench.shell('while :; do :; done', cgroup)
  await until('it was held back', () => throttled() > 0)
  cgroup.setCpus(2, { hard: false })
  const before = throttled()
  const ticks = (): number => ticksOf(shell.pid)
  const from = ticks()
  await until('it had a good while', () => ticks() > from + 20)
  assert(throttled() <= before + 1, 'the period in which the limit went may count')
  await cgroup.kill(bench.clock)
  await cgroup.remove(bench.clock)
})

/** Returns a process's CPU time in ticks of 10 ms. */
function ticksOf(pid: number | undefined): number {
  const text = readFileSync(`/proc/${pid}/stat`, 'utf8').split(' ')
  return Number(text[13]) + Number(text[14])
}

const processes = (path: string): number[] =>
  (kernelControlFiles.read(join(path, 'cgroup.procs')) ?? '')
    .split('\n')
    .map(Number)
    .filter((pid) => pid > 0)
