/** Formats probe results as a TOML configuration fragment. */
import type { RootfsFacts } from '../../../worker/probe/root-facts.ts'
import { formatVmSupport } from '../../../worker/probe/vm-offer.ts'
import type { MachineProbeReport } from './guess.ts'
import { probeNoticesOf } from './guess-view.ts'

const MIB = 1024 * 1024
/** Column at which trailing comments start. */
const VALUE_COLUMNS = 32

/** Returns a `[worker]` section with a comment that explains each value. */
export function machineProbeToml({
  facts,
  declared,
  custom,
  offered,
  vms,
}: MachineProbeReport): string {
  const { kernel, userland, sandbox } = facts
  const guests = vms.filter(({ vm }) => vm !== undefined)
  const isVmOnly = guests.length > 0 && offered.environments.every(({ vm }) => vm !== undefined)
  const features = new Set(offered.environments.flatMap((environment) => environment.features))
  return `${[
    `# found by mesh-node guess-env: ${userland.system} ${userland.platform.label}, kernel ${comment(kernel.release)}`,
    '[worker]',
    line(`cpus = ${offered.cpus.value}`, `${offered.cpus.source}: ${offered.cpus.how}`),
    // Round down, so that the node never claims more memory than it has.
    line(
      `memory = "${Math.floor(offered.memoryBytes.value / MIB)} MiB"`,
      `${offered.memoryBytes.source}: ${offered.memoryBytes.how}`,
    ),
    line(
      `isolation = "${isVmOnly ? 'vm' : 'auto'}"`,
      sandbox.method === 'none'
        ? 'no sandbox works here; "host" would let all members run jobs as the node\'s user'
        : `hermetic builds with ${sandbox.method}`,
    ),
    ...(guests.length === 0
      ? []
      : [
          line(
            'vm = true',
            guests.map((offer) => `${offer.system} ${formatVmSupport(offer)}`).join(', '),
          ),
          `vm-kernels = ${listOf(declared.kernelRoots)}`,
        ]),
    ...(offered.systems.length === 0
      ? []
      : [
          'systems = [',
          ...offered.systems.map(({ system, how, why }) =>
            line(`  "${system}",`, `${how}: ${why}`),
          ),
          ...guests
            .filter(({ system }) => !offered.systems.some((one) => one.system === system))
            .map(({ system }) => line(`  "${system}",`, 'in virtual machines')),
          ']',
        ]),
    line(
      `features = ${listOf(declared.features)}`,
      `offered: ${[...features].toSorted().join(', ') || 'none'}`,
    ),
    `facts = ${listOf(declared.factPaths)}`,
    ...custom.facts.map(({ name, value, how }) => comment(`# ${name} = ${value} (${how})`)),
    ...probeNoticesOf(offered).map((notice) => comment(`# notice: ${notice}`)),
  ].join('\n')}\n`
}

/** Formats the probe results for a root directory as top-level TOML keys. */
export function rootfsProbeToml({
  root,
  system,
  platform,
  how,
  runs,
  entered,
  tools,
}: RootfsFacts): string {
  return `${[
    comment(`# found by mesh-node guess-env --root ${root}`),
    line(`system = ${JSON.stringify(system ?? '')}`, how),
    `platform = ${JSON.stringify(platform.label)}`,
    line(`runs = ${JSON.stringify(runs)}`, entered.why),
    `tools = ${listOf(tools)}`,
  ].join('\n')}\n`
}

const listOf = (words: readonly string[]): string =>
  `[${words.map((word) => JSON.stringify(word)).join(', ')}]`

const line = (text: string, why: string): string =>
  `${text.padEnd(VALUE_COLUMNS)}  # ${comment(why)}`

/** Replaces control characters, since a newline would end a TOML comment. */
const comment = (text: string): string => text.replaceAll(/\p{Cc}/gu, ' ')
