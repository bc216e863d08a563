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
import { placeHelper } from '../../support/programs.ts'
import { openWalls } from '../builds.ts'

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

test('running-build: an unsandboxed build fails immediately if its process cannot be recorded on disk', async () => {
  const data = await mkdtemp(join(tmpdir(), 'mesh-running-'))
  try {
    placeHelper(data)
    await using walls = await openWalls(data, { allowsSandbox: false })
    const directory = join(data, ATTEMPT)
    await mkdir(directory)
    const dataDirectory = join(data, 'file')
    await writeFile(dataDirectory, 'records cannot be made below it')
    const build = new RunningBuild(
      { ...walls, executorCgroups: noGroups, dataDirectory },
      {
        attempt: ATTEMPT,
        isolation: 'host',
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
})
