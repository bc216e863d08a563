/** The metrics of a root on etcd, in Prometheus' text format. A standby serves only these. */
import type { RootsHealth } from '../coordinator/fleet/roots.ts'

/** Formats one metric. `samples` maps label strings to values. */
function metric(
  name: string,
  help: string,
  samples: Readonly<Record<string, number | boolean>>,
): string {
  const type = name.endsWith('_total') ? 'counter' : 'gauge'
  const lines = Object.entries(samples).map(
    ([labels, value]) => `${name}${labels} ${Number(value)}\n`,
  )
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${lines.join('')}`
}

export function rootMetrics({
  states,
  isLeader,
  problem,
  repairCount,
  isCompactionRefused,
}: RootsHealth): string {
  const counts = ['leader', 'standby', 'offline'].map(
    (state) => [`{state="${state}"}`, states.filter((one) => one === state).length] as const,
  )
  return [
    metric('mesh_roots', 'Roots of the mesh, by state.', Object.fromEntries(counts)),
    metric('mesh_root_leader', '1 on the leader, 0 on a standby.', { '': isLeader }),
    metric(
      'mesh_etcd_usable',
      '0 while etcd is unreachable, refuses writes, or has an older state.',
      { '': problem === undefined },
    ),
    metric(
      'mesh_etcd_compaction_refused',
      '1 if etcd does not let the leader compact its history.',
      { '': isCompactionRefused },
    ),
    metric(
      'mesh_etcd_repairs_total',
      'Times that this leader wrote its state back to an etcd that had lost it.',
      { '': repairCount },
    ),
  ].join('')
}
