/** Adds the jobs that make a repository for apt from the built packages. */
import type { DerivationOptions, GraphBuilder } from '@buildmesh/mesh/api'
import { script, type Inputs } from './script.ts'

/** The number of source packages that one job collects. A job has room for some thousand inputs. */
const GROUP_SIZE = 1000

interface Options {
  readonly needs: DerivationOptions<['out']>['needs']
  /** The packages that add apt-ftparchive to the image. */
  readonly indexer: Inputs
  readonly groupSize?: number
}

/** Adds the derivation `repository`. `built` has a directory of binary packages for each source package. */
export function addRepository(
  graph: GraphBuilder,
  built: Inputs,
  { needs, indexer, groupSize = GROUP_SIZE }: Options,
): void {
  const collect = (name: string, kind: 'sources' | 'parts', members: Inputs): Inputs[number] => {
    const inputs = members.map(([member, input]) => [`${member}.built`, input] as const)
    const { out } = graph.derivation(name, {
      ...script('repository.sh', [...inputs, ...indexer]),
      env: { [kind]: members.map(([member]) => member).join(' ') },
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
