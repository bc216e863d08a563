/** Adds the jobs that make a repository for apt from the built packages. */
import { join, resolve } from 'node:path'
import { path, type DerivationOptions, type GraphBuilder } from '@buildmesh/mesh/api'
import { script, type Inputs } from './script.ts'

/** The number of source packages that one job collects. A job has room for some thousand inputs. */
const GROUP_SIZE = 1000

interface Options {
  readonly needs: DerivationOptions<['out']>['needs']
  /** The packages that add apt-ftparchive to the image. */
  readonly indexer: Inputs
  readonly release: { readonly origin: string; readonly suite: string }
  /** An earlier repository, whose file names must keep their contents. It supplies the packages that fail. */
  readonly published?: string | undefined
  readonly groupSize?: number
}

/** Adds the derivation `repository`. `built` has a directory of files for each source package. */
export function addRepository(
  graph: GraphBuilder,
  built: Inputs,
  { needs, indexer, release, published, groupSize = GROUP_SIZE }: Options,
): void {
  const earlier: Inputs = published
    ? [
        ['published.pl', path(join(import.meta.dirname, 'published.pl'))],
        ['published.tree', path(resolve(published), { exclude: ['/InRelease', '/.git'] })],
      ]
    : []
  const collect = (name: string, kind: 'sources' | 'parts', members: Inputs): Inputs[number] => {
    const inputs = members.map(([member, input]) => [`${member}.built`, input] as const)
    const { out } = graph.derivation(name, {
      package: 'repository',
      ...script('repository.sh', [
        ...inputs,
        ...indexer,
        ...(name === 'repository' ? earlier : []),
      ]),
      env: { ...release, [kind]: members.map(([member]) => member).join(' ') },
      needs,
      run: { timeout: '24h', 'max-silent': '24h' },
    })
    return [name, { ...out, optional: true }]
  }
  if (built.length <= groupSize) collect('repository', 'sources', built)
  else {
    const groups = [...Map.groupBy(built, (_, at) => Math.floor(at / groupSize))]
    const parts = groups.map(([at, some]) => collect(`repository_${at}`, 'sources', some))
    collect('repository', 'parts', parts)
  }
}
