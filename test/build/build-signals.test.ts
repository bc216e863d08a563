/** What is left of a sealed build is looked for, unless the kernel has said that nothing is. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { BuildGroup } from '../../src/build/cgroups/build-group.ts'
import { kernelControlFiles } from '../../src/build/cgroups/control-files.ts'
import { BuildSignals } from '../../src/build/running/build-signals.ts'
import { ManualClock } from '../node/manual-clock.ts'

test('build signals: a build whose end nobody reported is killed by its control group', async () => {
  for (const isReaped of [true, false]) {
    const group = new BuildGroup(kernelControlFiles, {})
    group.kill = async () => 3
    const spec = { isolation: 'namespace', directory: '/nowhere' } as const
    const signals = new BuildSignals(new ManualClock(), spec, { pid: 1, isInit: true, group })
    assert.equal(await signals.killLeft({ isReaped }), isReaped ? 0 : 3)
  }
})
