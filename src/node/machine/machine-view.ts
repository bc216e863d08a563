/** The machine properties that a node reports for `mesh nodes show`. */
import { formatSize } from '../../base/units.ts'
import type { CustomFacts } from '../../worker/probe/custom-facts.ts'
import type { BuildCapabilities } from '../../worker/probe/machine-facts.ts'
import type { OfferedResources } from '../../worker/probe/offered.ts'
import type { MachineProperty } from '../../worker/probe/machine-property.ts'
import { formatVmSupport, type GuestVmSupport } from '../../worker/probe/vm-offer.ts'
import { MAC_ADDRESSES_PROPERTY } from '../power/machine-state.ts'
import {
  BUILDS_PROPERTY,
  FACTS_MAX,
  VM_SUPPORT_PROPERTY,
  vmPropertyNameOf,
  type MachineFact,
} from '../../wire/machines/machine-fact.ts'

const VALUE_CHARS_MAX = 256
const HOW_CHARS_MAX = 512

export function describeMachine(options: {
  readonly facts: BuildCapabilities
  readonly offered: OfferedResources
  readonly custom: CustomFacts
  readonly macs: readonly string[]
  /** Results of the VM test boots; undefined if the operator has not enabled VMs. */
  readonly vms?: readonly GuestVmSupport[] | undefined
}): MachineFact[] {
  const { facts, offered, custom, macs, vms } = options
  const { kernel, userland, kvm } = facts
  const probed = (name: string, value: string, how: string): MachineFact => ({
    name,
    value,
    source: 'probed',
    how,
  })
  const known = <T>(
    name: string,
    { value, source, how }: MachineProperty<T>,
    shown: string,
  ): MachineFact => ({
    name,
    value: shown === '' ? String(value) : shown,
    source,
    how,
  })
  const all: MachineFact[] = [
    known('cpus', offered.cpus, ''),
    known('memory', offered.memoryBytes, formatSize(offered.memoryBytes.value)),
    probed('kernel', `${kernel.system} ${kernel.release}`, 'uname'),
    probed('userland', `${userland.system} ${userland.platform.label}`, userland.how),
    probed('kvm', kvm.host.ok ? (kvm.sandbox.ok ? 'yes' : 'host only') : 'no', kvm.sandbox.why),
    ...(vms === undefined
      ? [probed(VM_SUPPORT_PROPERTY, 'no', 'it was started without --vm (worker.vm)')]
      : []),
    ...(vms?.length === 0
      ? [probed(VM_SUPPORT_PROPERTY, 'no', 'its trial boot has not ended yet')]
      : []),
    ...(vms ?? []).map((offer) =>
      probed(vmPropertyNameOf(offer.system), formatVmSupport(offer), offer.why),
    ),
    ...offered.systems.map(({ system, how, why }) => probed(system, how, why)),
    ...(macs.length === 0 ? [] : [probed(MAC_ADDRESSES_PROPERTY, macs.join(' '), 'network cards')]),
    ...(offered.obstacle === undefined ? [] : [probed(BUILDS_PROPERTY, 'none', offered.obstacle)]),
    ...(offered.obstacle !== undefined || offered.limitation === undefined
      ? []
      : [probed(BUILDS_PROPERTY, 'some', offered.limitation)]),
    ...offered.notices
      .filter((notice) => notice !== offered.limitation)
      .map((notice, at): MachineFact => ({
        name: `notice-${at + 1}`,
        value: notice,
        source: 'declared',
        how: 'configuration',
      })),
    ...custom.facts.map((fact) => ({ ...fact, source: 'declared' as const })),
  ]
  return all.slice(0, FACTS_MAX).map((fact) => ({
    ...fact,
    name: fact.name.slice(0, 64).toWellFormed(),
    value: fact.value.slice(0, VALUE_CHARS_MAX).toWellFormed(),
    how: fact.how.slice(0, HOW_CHARS_MAX).toWellFormed(),
  }))
}
