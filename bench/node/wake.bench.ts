/** Measures the delay that mesh adds to the boot time when a job wakes a sleeping machine. */
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, until, type DaemonOptions } from '../../scripts/cluster.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { startDelayMs } from '../jobs/start-delay.ts'
import { figure, median, sized, type Subject } from '../subject.ts'

const ROUNDS = sized(5, 1)
const QUIET_MS = 6_000

export const subject: Subject = {
  name: 'wake',
  async run({ signal, log }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const root = await cluster.start({ name: 'root', role: 'root,store' })
    const options: DaemonOptions = { name: 'sleeper', role: 'worker', parents: [root] }
    let worker = await cluster.start(options)
    // The fake power switch is a script that writes the requested state to a file.
    const power = join(root.directory, 'power')
    const plug = join(root.directory, 'plug')
    mkdirSync(power)
    writeFileSync(join(power, 'plug'), `#!/bin/sh\necho $power_mode > ${plug}\n`, { mode: 0o755 })
    const mesh = async (...args: readonly string[]): Promise<string> => {
      const { code, stdout, stderr } = await cluster.mesh(root, args)
      if (code !== 0) throw new Error(`mesh ${args.join(' ')}: ${stderr}`)
      return stdout
    }
    await mesh('machine', 'add', 'sleeper', '--power', 'script:plug')
    await mesh('autoscale', 'on')
    const added: number[] = []
    for (let round = 1; round <= ROUNDS; round += 1) {
      log(`sleep ${round} of ${ROUNDS}`)
      await mesh('power', 'off', 'sleeper')
      await worker.kill()
      await until('the machine to sleep', async () =>
        (await mesh('nodes')).includes('sleeping') ? true : undefined,
      )
      // Power commands for one machine must be a few seconds apart.
      await delay(QUIET_MS, undefined, { signal })
      const file = join(cluster.directory, `job-${round}.mesh.toml`)
      writeFileSync(
        file,
        `mesh = 1\n[derivation.job]\nbuilder = "/bin/sh"\nargs = ["-c", "echo ${round} > $out"]\nsealed = false\n`,
      )
      const request = (await mesh('submit', file, '--detach')).trim().split(/\s+/).at(-1) ?? ''
      const onAtMs = await poweredOn(plug, signal)
      worker = await cluster.start(options)
      const bootMs = Date.now() - onAtMs
      await mesh('wait', request)
      added.push((await startDelayMs(cluster, root, request)) - bootMs)
    }
    return {
      'from a submitted job to its start, less the start of the machine': figure(
        median(added) / 1_000,
        's',
      ),
    }
  },
}

/** Waits for the power-on command, and returns its time. */
async function poweredOn(plug: string, signal: AbortSignal): Promise<number> {
  while (readFileSync(plug, 'utf8') !== 'on\n') await delay(5, undefined, { signal })
  return statSync(plug).mtimeMs
}
