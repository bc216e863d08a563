/** The limits of the unit and of builds, with the real controllers of cgroup v2. */
import assert from 'node:assert/strict'
import { z } from 'zod'
import { makeFakeCompiler } from '../../worker/throttle/fake-compilers.ts'
import { EMULATED_CPUS } from './emulated.ts'
import type { Machine } from './machine.ts'
import type { Step } from './sequence.ts'
import { job, submit } from './steps.ts'

const MIB = 2 ** 20
const PAGE = 4096
const CGROUP = '/sys/fs/cgroup/system.slice/mesh-node.service'
const CC1 = '/usr/local/bin/cc1'
const Nodes = z.array(
  z.object({ name: z.string(), capacity: z.object({ cpus: z.number(), memoryBytes: z.number() }) }),
)

/** Returns a job whose one process takes this much memory, and ends. */
const taking = (mib: number, needs: object): object =>
  job(`touch go; ${CC1} hog ${mib}; echo fitted >$out`, { needs })

/** Waits until the sorted states of the machine's compilers are these: R runs, t is paused. */
const untilCompilers = (box: Machine, states: string): Promise<void> =>
  box.until(`test "$(ps -C cc1 -o state= | LC_ALL=C sort | tr -d '\\n')" = '${states}'`)

/** `box` must be the only worker. `directory` is for files of the host. */
export async function checkLimits(
  step: Step,
  { head, box, directory }: { head: Machine; box: Machine; directory: string },
): Promise<void> {
  const limitUnit = async (lines: string): Promise<void> => {
    await box.write('/etc/systemd/system/mesh-node.service.d/limits.conf', `[Service]\n${lines}\n`)
    await box.output('systemctl daemon-reload; systemctl restart mesh-node')
    await head.output(submit({ back: job('echo >$out') }))
  }
  const capacity = async (): Promise<z.infer<typeof Nodes>[number]['capacity'] | undefined> =>
    Nodes.parse(JSON.parse(await head.output('mesh nodes --json'))).find(
      ({ name }) => name === 'box',
    )?.capacity
  const kills = async (): Promise<number> =>
    Number(await box.output(`sed -n 's/^oom_kill //p' ${CGROUP}/memory.events`))

  /** Runs compilers that never end, until their states are as expected. */
  const assertCompilers = async (script: string, needs: object, states: string): Promise<void> => {
    const compiles = job(`${script}\nwait; echo >$out`, { needs })
    const ended = head.run(submit({ compiles }))
    await untilCompilers(box, states)
    // The paused ones can end only if they are resumed.
    await box.output('touch /proc/$(pgrep -o -x cc1)/cwd/go')
    const { code, stderr } = await ended
    assert.equal(code, 0, stderr)
  }

  await step('a build within its memory limit passes', async () => {
    await box.copy(makeFakeCompiler(directory), CC1)
    await head.output(submit({ fits: taking(32, { memory: '64 MiB' }) }))
    assert.equal(await kills(), 0)
  })

  await step(
    'the kernel kills a build above its limit, and the retry has twice the memory',
    async () => {
      const printed = await head.output(
        `${submit({ grows: taking(90, { memory: '64 MiB' }) })}\ncat result/grows`,
      )
      assert.match(printed, /128 MiB.*\nfitted$/s)
      assert.equal(await kills(), 1)
    },
  )

  await step('compilers beyond the CPUs are paused', () =>
    assertCompilers(`for name in a b c d; do ${CC1} $name & done`, { cpus: EMULATED_CPUS }, 'RRtt'),
  )

  await step('MemoryMax is the memory of the node, and the daemon keeps its reserve', async () => {
    await limitUnit('MemoryMax=900M')
    assert.equal((await capacity())?.memoryBytes, 900 * MIB)
    assert.equal(await box.output(`cat ${CGROUP}/mesh-*-*/memory.max`), `${644 * MIB}`)
    const daemon = await box.output('systemctl show -P MainPID mesh-node')
    const { code, stderr } = await head.run(submit({ huge: taking(1200, {}) }))
    assert.notEqual(code, 0)
    assert.match(stderr, /MESH0404/)
    assert.equal(await box.output('systemctl show -P MainPID mesh-node'), daemon)
  })

  await step('a compiler is paused if the memory of the unit would not hold it', async () => {
    const before = await kills()
    const grown = `until [ $(cut -d ' ' -f 2 /proc/$!/statm) -gt ${(350 * MIB) / PAGE} ]; do :; done`
    await assertCompilers(`${CC1} a 350 & ${grown}; ${CC1} b &`, { cpus: EMULATED_CPUS }, 'Rt')
    assert.equal(await kills(), before)
  })

  for (const limit of ['CPUQuota=100%', 'AllowedCPUs=0'])
    await step(`with ${limit}, the node offers one CPU and runs one compiler`, async () => {
      await limitUnit(limit)
      assert.equal((await capacity())?.cpus, 1)
      await assertCompilers(`for name in a b; do ${CC1} $name & done`, {}, 'Rt')
    })

  await box.output('rm -rf /etc/systemd/system/mesh-node.service.d; systemctl daemon-reload')
}
