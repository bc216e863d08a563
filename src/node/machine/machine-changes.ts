/** Describes the differences between two probes of a machine, for the log. */
import { formatSize } from '../../base/units.ts'
import type { OfferedResources } from '../../worker/probe/offered.ts'
import type { Environment } from '../../wire/jobs/environment.ts'

/** Returns one line per change. */
export function findChanges(before: OfferedResources, after: OfferedResources): string[] {
  const changes: string[] = []
  const number = (name: string, from: string, to: string): void => {
    if (from !== to) changes.push(`${name}: ${from} before, ${to} now`)
  }
  number('cpus', String(before.cpus.value), String(after.cpus.value))
  number('memory', formatSize(before.memoryBytes.value), formatSize(after.memoryBytes.value))
  const old = new Map(before.environments.map((each) => [nameOf(each), each]))
  for (const environment of after.environments) {
    const name = nameOf(environment)
    const was = old.get(name)
    old.delete(name)
    if (was === undefined) changes.push(`${name}: new`)
    else changes.push(...differences(name, was, environment))
  }
  for (const name of old.keys()) changes.push(`${name}: gone`)
  return changes
}

const nameOf = ({ system, isolation, vm }: Environment): string =>
  `${system} ${isolation}${vm === undefined ? '' : ' in a vm'}`

function differences(name: string, before: Environment, after: Environment): string[] {
  const gone = before.features.filter((feature) => !after.features.includes(feature))
  const come = after.features.filter((feature) => !before.features.includes(feature))
  return [
    ...(gone.length > 0 ? [`${name}: without ${gone.join(', ')}`] : []),
    ...(come.length > 0 ? [`${name}: with ${come.join(', ')}`] : []),
    ...(before.vm?.kernel === after.vm?.kernel ? [] : [`${name}: its kernel was changed`]),
    ...(before.base === after.base
      ? []
      : [`${name}: its compilers, C library or release were changed (${after.label})`]),
  ]
}
