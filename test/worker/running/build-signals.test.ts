/** Leftover processes of a sandboxed build are killed, unless the kernel has confirmed that there are none. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BuildCgroup } from '../../../src/worker/cgroups/build-group.ts'
import { kernelControlFiles } from '../../../src/worker/cgroups/control-files.ts'
import { BuildSignalSender } from '../../../src/worker/running/build-signals.ts'
import { ManualClock } from '../../node/manual-clock.ts'

test("build signals: a build's cgroup is killed only if its processes are not known to have all exited", async () => {
  for (const isReaped of [true, false]) {
    const cgroup = new BuildCgroup(kernelControlFiles, {})
    cgroup.kill = async () => 3
    const spec = { isolation: 'namespace', directory: '/nowhere' } as const
    const signals = new BuildSignalSender(new ManualClock(), spec, { pid: 1, isInit: true, cgroup })
    assert.equal(await signals.killLeft({ isReaped }), isReaped ? 0 : 3)
  }
})
