/**
 * Computes the resources that a node advertises, from its probes and its configuration. Pure.
 *
 * The configuration may restrict them and add custom features. A claim that a probe contradicts is dropped, with a
 * notice.
 */
import type { Environment } from '../../wire/jobs/environment.ts'
import { formatSize } from '../../base/units.ts'
import { PROBED_FEATURES, isReservedFeature, type CustomFacts } from './custom-facts.ts'
import type { MachineProperty } from './machine-property.ts'
import type { BuildCapabilities } from './machine-facts.ts'
import type { RunnableSystem } from './systems.ts'
import { vmEnvironments, type GuestVmSupport } from './vm-offer.ts'
import { sandboxFeaturesOf, IMAGE_SANDBOX_REVISION } from '../../wire/jobs/sandbox-revision.ts'
import { offeredExtensionFeatures } from '../../wire/jobs/job-extensions.ts'

/** The relevant settings of the configuration's [worker] section. */
export interface DeclaredResources {
  readonly cpus?: number | undefined
  readonly memoryBytes?: number | undefined
  /** Custom feature names, and `-NAME` to hide a detected feature. */
  readonly features: readonly string[]
  /** The systems to offer. Defaults to all that can run here. */
  readonly systems?: readonly string[] | undefined
  /** Whether the node runs jobs only in virtual machines. */
  readonly isVmOnly?: boolean | undefined
  /** The only user whose jobs may run without a sandbox, and only if the machine has none. Undefined allows all. */
  readonly ownUser?: string | undefined
}

export interface OfferedResources {
  readonly cpus: MachineProperty<number>
  readonly memoryBytes: MachineProperty<number>
  readonly diskBytes: number
  readonly systems: readonly RunnableSystem[]
  readonly environments: readonly Environment[]
  /** Why this node can run no builds at all, in one line. */
  readonly obstacle: string | undefined
  /** Why it can run only some kinds of builds. This is also the first of `notices`. */
  readonly limitation?: string | undefined
  /** One line for each setting that cannot be honored, and for each error of a facts program. */
  readonly notices: readonly string[]
}

/** Maximum features per environment, as in the wire schema. */
const FEATURES_MAX = 64

export function offeredResourcesOf(options: {
  readonly facts: BuildCapabilities
  readonly declared: DeclaredResources
  readonly custom: CustomFacts
  /** The host and image environments, with no probed feature other than `native` yet. */
  readonly environments: readonly Environment[]
  /** Whether hermetic builds get full isolation. */
  readonly isSecure: boolean
  /** The notice that explains a missing sandbox, or missing images. */
  readonly noWalls?: string | undefined
  /** VM support for each guest system, the machine's own system first. */
  readonly vms?: readonly GuestVmSupport[] | undefined
}): OfferedResources {
  const { facts, declared, custom, noWalls, vms = [] } = options
  const environments = [
    ...(declared.isVmOnly === true ? [] : withoutOpenHost(options.environments, declared.ownUser)),
    ...vmEnvironments(vms, options.environments),
  ]
  const notices = [...(noWalls === undefined ? [] : [noWalls]), ...custom.problems]
  const [ownVms] = vms
  if (ownVms !== undefined && ownVms.vm === undefined)
    notices.push(`virtual machines do not work here: ${ownVms.why}`)
  const [node, ...more] = facts.otherNodes
  if (node !== undefined && declared.cpus === undefined)
    notices.push(
      `another node on this machine (${node}${more.length === 0 ? '' : ` and ${more.length} more`}) offers the same CPUs to builds: give each node its part with --cpus (worker.cpus)`,
    )
  const isWanted = (system: string): boolean => declared.systems?.includes(system) ?? true
  const systems = facts.systems.filter(({ system }) => isWanted(system))
  for (const system of declared.systems ?? []) {
    if (facts.systems.some((runnable) => runnable.system === system)) continue
    if (vms.some((offer) => offer.system === system && offer.vm !== undefined)) continue
    const why = facts.otherSystems.find((other) => other.system === system)?.why
    notices.push(
      `worker.systems has ${system}, whose programs do not run here: ${why ?? 'no probe exists for them'}`,
    )
  }
  const removed = new Set(
    declared.features.flatMap((name) => (name.startsWith('-') ? [name.slice(1)] : [])),
  )
  const added = declared.features.filter((name) => !name.startsWith('-'))
  for (const name of added)
    if (isReservedFeature(name)) {
      const why = whyNot(name, options)
      if (why !== undefined)
        notices.push(`worker.features has ${name}, which does not work here: ${why}`)
    }
  const own = [...added.filter((name) => !isReservedFeature(name)), ...custom.features]
  return {
    cpus: capped('worker.cpus', declared.cpus, facts.cpus, String, notices),
    memoryBytes: capped(
      'worker.memory',
      declared.memoryBytes,
      facts.memoryBytes,
      formatSize,
      notices,
    ),
    diskBytes: facts.disk.value.freeBytes,
    systems,
    obstacle: facts.buildPlace.ok
      ? undefined
      : `no builds are run here: ${facts.buildPlace.why}; mount its file system with rw,exec or give the node another data directory`,
    environments: (facts.buildPlace.ok ? environments : [])
      .filter(({ system }) => isWanted(system))
      .map((environment) => {
        const features = [...probedFeatures(environment, facts, options), ...own]
        return {
          ...environment,
          features: [...new Set(features)]
            .filter((name) => !removed.has(name))
            .slice(0, FEATURES_MAX)
            .toSorted(),
        }
      }),
    limitation: noWalls,
    notices,
  }
}

/** A job without a sandbox can read all that the node can, such as its keys. */
function withoutOpenHost(
  environments: readonly Environment[],
  ownUser: string | undefined,
): readonly Environment[] {
  if (ownUser === undefined) return environments
  const sandboxed = environments.filter(({ isolation }) => isolation !== 'host')
  return sandboxed.length > 0
    ? sandboxed
    : environments.map((one) => ({ ...one, onlyFor: ownUser }))
}

/** Returns the configured value, capped at the probed one. */
function capped(
  key: string,
  declared: number | undefined,
  probed: MachineProperty<number>,
  shown: (value: number) => string,
  notices: string[],
): MachineProperty<number> {
  if (declared === undefined) return probed
  if (declared <= probed.value)
    return {
      value: declared,
      source: 'declared',
      how: `${key}, of ${shown(probed.value)}: ${probed.how}`,
    }
  const how = `${key} is ${shown(declared)}, but there are only ${shown(probed.value)} (${probed.how})`
  notices.push(`${how}: no more is offered`)
  return { ...probed, how }
}

function probedFeatures(
  { system, isolation, machine, features, vm }: Environment,
  facts: BuildCapabilities,
  { isSecure }: { readonly isSecure: boolean },
): string[] {
  const isEmulated = ({ system: other, how }: RunnableSystem): boolean =>
    other === system && how === 'emulated'
  const isNative = vm?.isAccelerated ?? (machine === undefined && !facts.systems.some(isEmulated))
  const kvm = isolation === 'host' ? facts.kvm.host : facts.kvm.sandbox
  return [
    ...features.filter((name) => !isReservedFeature(name)),
    ...(isolation === 'image' ? sandboxFeaturesOf(IMAGE_SANDBOX_REVISION) : []),
    ...offeredExtensionFeatures({ isolation, isVm: vm !== undefined }),
    ...(isNative ? ['native'] : []),
    ...(isNative && kvm.ok && vm === undefined ? ['kvm'] : []),
    ...(isSecure && isolation !== 'host' ? ['secure'] : []),
  ]
}

/** Returns why a probed feature is unavailable, or undefined if some environment has it. */
function whyNot(
  name: string,
  { facts, isSecure }: { readonly facts: BuildCapabilities; readonly isSecure: boolean },
): string | undefined {
  const feature = PROBED_FEATURES.find((candidate) => candidate === name)
  switch (feature) {
    case 'kvm':
      return facts.kvm.host.ok ? undefined : facts.kvm.host.why
    case 'secure':
      return isSecure ? undefined : 'the sandbox here provides only partial isolation'
    case 'native':
    case undefined:
      return undefined
  }
}
