/** Probes VM support for `mesh-node guess-env`. A test boot takes seconds, so it runs only with `--vm`. */
import type { Executor } from '../../../worker/executor/executor.ts'
import type { BuildCapabilities } from '../../../worker/probe/machine-facts.ts'
import type { GuestVmSupport } from '../../../worker/probe/vm-offer.ts'
import { findVmPrerequisites } from '../../../worker/probe/vm-prerequisites.ts'
import { VmExecutor } from '../../../worker/vm/vm-executor.ts'
import type { Config } from '../../config/config.ts'

interface Place {
  readonly executor: Executor | undefined
  readonly directory: string
  readonly facts: BuildCapabilities
  readonly onTrial: (system: string) => void
}

export async function probeVmSupport(
  { isWanted, kernelRoots }: Config['vm'],
  { executor, directory, facts, onTrial }: Place,
): Promise<GuestVmSupport[]> {
  const all = await findVmPrerequisites(kernelRoots)
  if (!isWanted || executor === undefined)
    return all.map(({ guest, lack }) => ({
      system: guest.system,
      why: lack ?? 'all its parts are installed; --vm tries it, and makes a node offer it',
    }))
  const capacity = { cpus: facts.cpus.value, memoryBytes: facts.memoryBytes.value }
  await using vms = await VmExecutor.open({ executor, capacity: () => capacity }, directory)
  const offers: GuestVmSupport[] = []
  for (const prerequisites of all) {
    if (prerequisites.lack === undefined) onTrial(prerequisites.guest.system)
    offers.push(await vms.offer(prerequisites, facts.kvm.sandbox, new AbortController().signal))
  }
  return offers
}
