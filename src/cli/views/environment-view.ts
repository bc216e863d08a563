/** Summarizes the build environments of a node, and the systems whose images it can run. Pure. */
import type { NodeView } from '../../wire/api/api.ts'
import { environmentName } from '../../wire/jobs/environment.ts'

type Environment = NodeView['environments'][number]

const byFeatures = (features: readonly string[]): string =>
  features.length === 0 ? '' : ` (${features.join(', ')})`

/** Formats environments, such as `x86_64-linux namespace debian-12 (native, secure)`. Similar image systems share a line. */
export function environmentTexts(environments: readonly Environment[]): string[] {
  const texts: string[] = []
  const images = new Map<string, { readonly first: Environment; readonly systems: string[] }>()
  for (const environment of environments) {
    const { system, isolation, label, features, machine, vm } = environment
    if (vm !== undefined) {
      const name = environmentName({ isolation, label, isVm: true })
      texts.push(
        `${system} ${name}, ${vm.isAccelerated ? 'accelerated' : 'emulated'}${byFeatures(features)}`,
      )
      continue
    }
    if (isolation !== 'image') {
      texts.push(`${system} ${isolation} ${label}${byFeatures(features)}`)
      continue
    }
    const key = JSON.stringify([features, machine])
    const known = images.get(key)
    if (known === undefined) images.set(key, { first: environment, systems: [system] })
    else known.systems.push(system)
  }
  for (const { first, systems } of images.values())
    texts.push(
      `images of ${systems.join(', ')}${first.machine === undefined ? '' : ', emulated'}${byFeatures(first.features)}`,
    )
  const ready = new Set(
    environments.flatMap(({ images: kept = [] }) => kept.map(({ name }) => name)),
  )
  if (ready.size > 0) texts.push(`has locally ${[...ready].join(', ')}`)
  return texts
}

/** Formats a node's systems, such as `x86_64-linux,i686-linux +5 emulated`. */
export function systemsText(environments: readonly Environment[]): string {
  const native = new Set<string>()
  const emulated = new Set<string>()
  for (const { system, machine, vm } of environments)
    ((vm?.isAccelerated ?? machine === undefined) ? native : emulated).add(system)
  const more = [...emulated].filter((system) => !native.has(system))
  // List up to two emulated systems by name.
  if (more.length <= 2) return [...native, ...more].join(',')
  return `${[...native].join(',')} +${more.length} emulated`
}
