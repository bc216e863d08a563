/** An arm64 machine joins a mesh of x86-64. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { arm64File } from './rig/packages.ts'
import { stepsOf } from './rig/sequence.ts'
import { lacksMachine, Site } from './rig/site.ts'
import { ARM64_PROGRAM, bootRoot, job, printedLine, submit, untilReady } from './rig/steps.ts'

const COMMAND = new RegExp(`npm run package:file -- ${ARM64_PROGRAM} arm64`)

test('arm64: a mixed mesh', { skip: lacksMachine('arm64') }, async (t) => {
  using site = new Site()
  const head = await bootRoot(site, { isWorker: true })
  const arm = await site.boot('arm', 'arm64')
  const line = await printedLine(head)
  const step = stepsOf(t)
  const assertRefused = async (): Promise<void> => {
    const { code, stdout, stderr } = await arm.run(line)
    assert.notEqual(code, 0)
    assert.match(stdout + stderr, COMMAND)
  }

  await step('the line and mesh token create print the command that the root needs', async () => {
    assert.match(await head.output('mesh token create'), COMMAND)
    await assertRefused()
  })

  await step('the root serves no file of another architecture or version', async () => {
    const [download] = /curl .* -o mesh/.exec(line) ?? []
    await head.output(`${download}; mv mesh ${ARM64_PROGRAM}`)
    await assertRefused()
    await head.copy(arm64File(), ARM64_PROGRAM)
    await head.output(`sed -i '2s/^# mesh [^ ]*/# mesh 0.5.0/' ${ARM64_PROGRAM}`)
    await assertRefused()
  })

  await step('after that command, the machine joins by the same line', async () => {
    await head.copy(arm64File(), ARM64_PROGRAM)
    assert.doesNotMatch(await head.output('mesh token create'), COMMAND)
    await arm.output(line)
    await untilReady(head, arm)
  })

  await step('each derivation of one graph is built on its own kind of machine', async () => {
    const graph = {
      first: job('uname -m >$out', { system: 'x86_64-linux' }),
      second: job('cat $first >$out; uname -m >>$out', {
        system: 'aarch64-linux',
        inputs: { first: { output: 'first.out' } },
      }),
      third: job('cat $second >$out; uname -m >>$out', {
        system: 'x86_64-linux',
        inputs: { second: { output: 'second.out' } },
      }),
    }
    const printed = await head.output(`${submit(graph, '-A third')}\ncat result/third`)
    assert.match(printed, /\nx86_64\naarch64\nx86_64$/)
    assert.match(await head.output('mesh jobs'), / done +arm .* second$/m)
  })
})
