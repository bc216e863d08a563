/** Failure handling in `RunningBuild`. */
import assert from 'node:assert/strict'
import { mkdir, mkdtemp, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { BuildCgroup } from '../../../src/worker/cgroups/build-group.ts'
import { kernelControlFiles } from '../../../src/worker/cgroups/control-files.ts'
import { MemoryWatchdog } from '../../../src/worker/cgroups/memory-watch.ts'
import type { ExecutorCgroups } from '../../../src/worker/cgroups/executor-groups.ts'
import { RunningBuild } from '../../../src/worker/running/running-build.ts'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import { childrenOf } from '../../../src/proc/process-tree.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { lacksSandbox } from '../../support/namespaces.ts'
import { lacks } from '../../support/needs.ts'
import { placeHelper } from '../../support/programs.ts'
import { openWalls, SEALED_METHODS, whyNot } from '../builds.ts'

/** Must be unique across concurrent tests, since leftover processes are found by attempt ID. */
const ATTEMPT = `a-${process.pid}`
/** Simulates a machine without cgroups. */
const noGroups: ExecutorCgroups = {
  parentCgroups: { of: {}, reasons: [] },
  processesMax: 100,
  memoryBytesMax: Infinity,
  memoryWatch: new MemoryWatchdog(Infinity),
  open: () => new BuildCgroup(kernelControlFiles, {}),
  endLeft: () => Promise.resolve(0),
  close() {},
}

for (const isolation of ['host', 'namespace'] as const)
  test(
    `running-build: a ${isolation} build fails immediately if its process cannot be recorded on disk`,
    { timeout: 60_000 },
    async (t) => {
      const data = await mkdtemp(join(tmpdir(), 'mesh-running-'))
      try {
        placeHelper(data)
        await using walls = await openWalls(data)
        if (isolation === 'namespace' && walls.sandbox.method === 'none')
          return t.skip(lacks('cc') || lacksSandbox() || 'no sandbox works')
        const directory = join(data, ATTEMPT)
        await mkdir(directory)
        const dataDirectory = join(data, 'file')
        await writeFile(dataDirectory, 'records cannot be made below it')
        const build = new RunningBuild(
          { ...walls, executorCgroups: noGroups, dataDirectory },
          {
            attempt: ATTEMPT,
            isolation,
            directory,
            argv: ['/bin/sleep', '50'],
            env: { PATH: '/usr/bin:/bin' },
            cwd: '/build/work',
            inputs: [],
            network: false,
            limits: { timeoutMs: 600_000, maxSilentMs: 600_000, maxLogBytes: 1024 },
          },
          () => {},
        )
        const { end, usage } = await build.outcome
        assert(end.kind === 'infrastructure', JSON.stringify(end))
        assert.match(end.message, /^starting the build: .*ENOTDIR/)
        assert(usage.wallMs < 40_000, `${usage.wallMs} ms`)
      } finally {
        await removeTree(data)
      }
    },
  )

for (const method of SEALED_METHODS)
  test(`running-build: with ${method}, nothing is forked before the build is in its cgroups${method === 'helper' ? '' : ' @tools'}`, async (t) => {
    using data = temporaryDirectory()
    if (method === 'helper') placeHelper(data.path)
    await using walls = await openWalls(
      data.path,
      SEALED_METHODS.filter((other) => other !== method),
    )
    if (walls.sandbox.method !== method) return t.skip(whyNot(method, walls))
    const early: number[][] = []
    /** Simulates a daemon that is slow to add a process to the cgroup, as on a busy machine. */
    class LateGroup extends BuildCgroup {
      override add(pid: number): void {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300)
        early.push([...childrenOf(pid)])
      }
    }
    const directory = join(data.path, ATTEMPT)
    await mkdir(directory)
    const build = new RunningBuild(
      {
        ...walls,
        executorCgroups: { ...noGroups, open: () => new LateGroup(kernelControlFiles, {}) },
      },
      {
        ...{
          attempt: ATTEMPT,
          isolation: 'namespace',
          directory,
          cwd: '/build/work',
          inputs: [],
          network: false,
        },
        argv: ['/bin/sleep', '0.5'],
        env: { PATH: '/usr/bin:/bin' },
        limits: { timeoutMs: 60_000, maxSilentMs: 60_000, maxLogBytes: 1024 },
      },
      () => {},
    )
    assert.deepEqual((await build.outcome).end, { kind: 'exited', code: 0 })
    assert.deepEqual(early, [[]])
  })
