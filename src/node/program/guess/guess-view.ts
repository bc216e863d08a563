/** Human-readable output of `mesh-node guess-env`: each value and its source. */
import { formatSize, plural } from '../../../base/units.ts'
import type { FeatureProbeResult } from '../../../worker/probe/machine-property.ts'
import type { RootfsFacts } from '../../../worker/probe/root-facts.ts'
import { formatVmSupport } from '../../../worker/probe/vm-offer.ts'
import type { MachineProbeReport } from './guess.ts'

const COLUMNS_MAX = 34

type Row = readonly [name: string, value: string, why: string]

export function formatMachineProbe({ facts, custom, offered, vms }: MachineProbeReport): string {
  const { kernel, userland, disk, kvm, namespaces, overlay, cgroups, sandbox } = facts
  const { totalBytes, freeBytes } = disk.value
  const sections: readonly (readonly [string, readonly Row[]])[] = [
    [
      'machine',
      [
        ['userland', `${userland.system} ${userland.platform.label}`, `probed: ${userland.how}`],
        ['kernel', `${kernel.system} ${kernel.release}`, 'probed: uname'],
        ['cpus', String(offered.cpus.value), `${offered.cpus.source}: ${offered.cpus.how}`],
        [
          'memory',
          formatSize(offered.memoryBytes.value),
          `${offered.memoryBytes.source}: ${offered.memoryBytes.how}`,
        ],
        ['swap', formatSize(facts.swapBytes.value), `probed: ${facts.swapBytes.how}`],
        [
          'disk',
          `${formatSize(freeBytes)} free of ${formatSize(totalBytes)}`,
          `probed: ${disk.how}`,
        ],
        [
          'CPU',
          facts.cpuModel.value || 'unknown',
          `probed: ${facts.cpuModel.how}, ${plural(facts.cpuFlags.value.length, 'flag')}`,
        ],
      ],
    ],
    [
      'programs that run here',
      [
        ...facts.systems.map(({ system, how, why }): Row => [system, how, why]),
        ...facts.otherSystems.map(({ system, why }): Row => [system, 'no', why]),
      ],
    ],
    [
      'what works',
      [
        ...Object.entries(namespaces).map(([name, ability]) => able(`${name} namespace`, ability)),
        able('chroot', facts.chroot),
        able('overlay as root', overlay.asRoot),
        able('overlay in a user namespace', overlay.inUserNamespace),
        able('builds in the data directory', facts.buildPlace),
        able('kvm', kvm.host),
        able('kvm in the sandbox', kvm.sandbox),
        ...Object.entries(cgroups.controllers).map(([name, ability]) =>
          able(`limit of ${name}`, ability),
        ),
        [
          'sandbox',
          sandbox.method === 'none' ? 'no' : sandbox.method,
          sandbox.reasons.join('; ') || 'a trial build ran in it',
        ],
        ...facts.engines.map((engine) => able(engine.name, engine, engine.version)),
      ],
    ],
    [
      'virtual machines',
      vms.map((offer): Row => [offer.system, formatVmSupport(offer), offer.why]),
    ],
    [
      'what it offers',
      offered.environments.map(({ system, isolation, label, machine, features, vm }): Row => [
        `${system} ${vm === undefined ? isolation : 'vm'}`,
        machine === undefined ? label : `${label} on ${machine}`,
        features.join(', '),
      ]),
    ],
    ['facts of its operator', custom.facts.map(({ name, value, how }): Row => [name, value, how])],
    ['notices', probeNoticesOf(offered).map((notice): Row => ['!', notice, ''])],
  ]
  return textOf(sections)
}

/** Returns the notices, preceded by the reason why the node cannot run builds, if any. */
export const probeNoticesOf = ({
  obstacle,
  notices,
}: MachineProbeReport['offered']): readonly string[] =>
  obstacle === undefined ? notices : [obstacle, ...notices]

export function formatRootfsProbe(facts: RootfsFacts): string {
  const { root, system, platform, how, runs, entered, tools } = facts
  return textOf([
    [
      root,
      [
        ['system', system ?? 'unknown', `read: ${how}`],
        ['platform', platform.label, `id ${platform.id}, version ${platform.version || 'none'}`],
        ['runs here', runs, ''],
        able('entered', entered),
        ['tools', tools.join(' ') || 'none', entered.ok ? 'found by its shell' : 'not looked for'],
      ],
    ],
  ])
}

const able = (name: string, { ok, why }: FeatureProbeResult, value = 'yes'): Row => [
  name,
  ok ? value : 'no',
  why,
]

function textOf(sections: readonly (readonly [string, readonly Row[]])[]): string {
  const rows = sections.flatMap(([, of]) => of)
  // Ignore overlong cells when sizing columns, so that they misalign only their own row.
  const width = (at: 0 | 1): number =>
    Math.max(0, ...rows.map((row) => row[at].length).filter((length) => length <= COLUMNS_MAX))
  const [names, values] = [width(0), width(1)]
  return `${sections
    .filter(([, of]) => of.length > 0)
    .map(([title, of]) =>
      [
        title,
        ...of.map(([name, value, why]) =>
          `  ${name.padEnd(names)}  ${value.padEnd(values)}  ${why}`.trimEnd(),
        ),
      ].join('\n'),
    )
    .join('\n\n')}\n`
}
