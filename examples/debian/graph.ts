/**
 * Rebuilds source packages of Debian into a repository for apt (docs/debian.md):
 *
 *     PACKAGES='tinycdb dbskkd-cdb' mesh submit examples/debian/graph.ts
 */
import { existsSync, readdirSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { resolve } from 'node:path'
import {
  defineGraph,
  path,
  source,
  type DerivationOptions,
  type Input,
  type OutputRef,
} from '@buildmesh/mesh/api'
import {
  Apt,
  machineMirror,
  type ArchiveFile,
  type BinaryPackage,
  type Installation,
} from './apt.ts'
import { breakCycles, type Dependency } from './cycles.ts'

interface SourcePackage extends Installation {
  readonly name: string
  readonly files: readonly ArchiveFile[]
  readonly root: 'plain' | 'debhelper'
}

const {
  PACKAGES = '',
  MIRROR = machineMirror(),
  SUITE = 'bookworm',
  COMPONENTS = 'main',
  PATCHES,
  DEB_BUILD_OPTIONS = '',
} = process.env
const ESSENTIAL = ['?essential', '?exact-name(usr-is-merged)', 'fakeroot']
const PATH = '/usr/sbin:/usr/bin:/sbin:/bin'

// Sorted, so that the order of the names does not decide where a cycle is broken.
const names = [...new Set(PACKAGES.match(/[^\s,]+/g))].toSorted()
if (names.length === 0) throw new Error("name the source packages: PACKAGES='hello tree'")
if (PATCHES && !existsSync(PATCHES))
  throw new Error(`PATCHES names ${PATCHES}, which does not exist`)
const patches = new Map<string, Input>()
if (PATCHES)
  for (const file of readdirSync(PATCHES)) {
    const name = names.find((each) => file === `${each}.patch`)
    if (name === undefined)
      console.log(`${file} is not applied: it is not NAME.patch for a name in PACKAGES`)
    else patches.set(name, path(resolve(PATCHES, file)))
  }

using apt = new Apt(MIRROR, `${SUITE} ${COMPONENTS}`)
console.log(`apt resolves the build dependencies in ${SUITE}`)
await apt.update()
const [essential, plain, debhelper] = await Promise.all([
  apt.closure(ESSENTIAL),
  apt.closure([...ESSENTIAL, 'build-essential']),
  apt.closure([...ESSENTIAL, 'build-essential', 'debhelper']),
])
/** Nearly all packages need debhelper, so it is installed once. A root that no package uses is not built. */
const roots = { plain, debhelper }

async function describe(name: string): Promise<SourcePackage> {
  const files = await apt.sourceFiles(name)
  const root = (await apt.usesDebhelper(name)) ? 'debhelper' : 'plain'
  return { name, files, root, ...(await apt.buildDependencies(name, roots[root])) }
}
const builds: SourcePackage[] = []
for (const left = [...names]; left.length > 0;)
  builds.push(...(await Promise.all(left.splice(0, availableParallelism()).map(describe))))

const dependenciesOf = (name: string, packages: readonly BinaryPackage[]): Dependency[] =>
  packages.filter((each) => names.includes(each.source)).map((each) => [name, each.source])
// Build-Depends come first, so a cycle is rather broken at a package that every root has.
const { kept, cycles } = breakCycles([
  ...builds.flatMap(({ name, packages }) => dependenciesOf(name, packages)),
  ...builds.flatMap(({ name, root }) => dependenciesOf(name, roots[root])),
])
for (const cycle of cycles)
  console.log(`cycle ${cycle.join(' → ')}: ${cycle[0]} is built with the archive's ${cycle[1]}`)

const debsOf = (packages: readonly BinaryPackage[]): Record<string, Input> =>
  Object.fromEntries(
    packages.map(({ name, url, sha256 }) => [
      `${name}.deb`,
      source.http(url, { sha256, name: `${name}.deb` }),
    ]),
  )
const outputsOf = (sources: Iterable<string>): Record<string, OutputRef> =>
  Object.fromEntries([...sources].map((name) => [`${name}.built`, { output: `${name}.out` }]))
const script = (name: string, inputs: Record<string, Input>): DerivationOptions<['out']> => ({
  builder: '/bin/sh',
  args: ['-eu', name],
  inputs: { ...inputs, [name]: path(name) },
})

export default defineGraph(
  (graph) => {
    const unpacked = graph.derivation('root_unpacked', {
      ...script('unpack.sh', debsOf(essential)),
      needs: { tools: ['dpkg-deb', 'tar'] },
    })
    for (const root of new Set(builds.map((build) => build.root)))
      graph.derivation(`root_${root}`, {
        ...script('install.sh', debsOf(roots[root])),
        env: { essential: Object.keys(debsOf(essential)).join(' ') },
        needs: { image: unpacked.out },
      })

    for (const { name, files, root, packages, steps } of builds) {
      const rebuilt = kept.get(name) ?? new Set()
      const isRebuilt = (each: BinaryPackage): boolean => rebuilt.has(each.source)
      const replaced = Object.keys(debsOf(roots[root].filter(isRebuilt)))
      const patch = patches.get(name)
      graph.derivation(name, {
        ...script('build.sh', {
          ...Object.fromEntries(
            files.map(({ url, ...file }) => [
              file.name,
              source.http(url, { ...file, placed: true }),
            ]),
          ),
          ...debsOf(packages.filter((each) => !isRebuilt(each))),
          ...outputsOf(rebuilt),
          ...(patch && { 'local.patch': patch }),
        }),
        // The build record has a date. As a separate output, it does not cause dependents to be rebuilt.
        outputs: ['out', 'buildinfo'],
        env: {
          DEB_BUILD_OPTIONS,
          steps: [
            ...(replaced.length > 0 ? [`--install ${replaced.join(' ')}`] : []),
            ...steps,
          ].join('\n'),
        },
        needs: { image: { output: `root_${root}` }, cpus: { min: 1, max: 16 } },
        run: { timeout: '24h', 'max-silent': '150m' },
      })
    }

    graph.derivation('repository', {
      ...script('repository.sh', outputsOf(names)),
      needs: { image: { output: `root_${builds[0]?.root}` } },
    })
  },
  { defaults: { env: { PATH, DEBIAN_FRONTEND: 'noninteractive' } } },
)
