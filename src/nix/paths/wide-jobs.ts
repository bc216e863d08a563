/** Wide jobs have more than `OUTPUTS_MAX` outputs. The schemas of nodes of 0.7 reject them. */
import { isMeshError, MeshError } from '../../base/errors.ts'
import { OFFLINE_NODE_STATES, SILENT_RELAY_NOTE, type NodeView } from '../../wire/api/api.ts'
import { OUTPUTS_MAX } from '../../wire/jobs/derivation.ts'
import { WIDE_JOBS_PROTOCOL } from '../../wire/work/work-messages.ts'

const RING_SIBLINGS = 8

export type ListNodes = () => Promise<
  readonly Pick<NodeView, 'name' | 'state' | 'note' | 'versions'>[]
>

/** Returns MESH0203 if the mesh cannot take a job with so many outputs now. */
export type WideJobCheck = (where: string, outputCount: number) => Promise<MeshError | undefined>

/** The check lists the nodes once, when it meets the first wide job. */
export function wideJobCheckOf(listNodes: ListNodes): WideJobCheck {
  let finding: Promise<string | undefined> | undefined
  return async (where, outputCount) => {
    if (outputCount <= OUTPUTS_MAX) return undefined
    const obstacle = await (finding ??= findObstacle(listNodes))
    if (obstacle === undefined) return undefined
    return new MeshError(
      'MESH0203',
      `${where} has ${outputCount} outputs, and more than ${OUTPUTS_MAX} need mesh 0.8 on all nodes: ${obstacle}`,
    )
  }
}

/**
 * Returns the other outputs that the decision about `path` lists. Those of a wide job list only the next few, in a ring:
 * complete lists would take quadratic space.
 */
export function siblingsOf(path: string, outputs: readonly string[]): string[] {
  if (outputs.length <= OUTPUTS_MAX) return outputs.filter((other) => other !== path)
  const next = outputs.indexOf(path) + 1
  return [...outputs, ...outputs].slice(next, next + RING_SIBLINGS)
}

async function findObstacle(listNodes: ListNodes): Promise<string | undefined> {
  try {
    const nodes = await listNodes()
    const older = nodes.find(
      ({ state, versions }) =>
        !OFFLINE_NODE_STATES.has(state) && !versions.protocols.includes(WIDE_JOBS_PROTOCOL),
    )
    if (older !== undefined) return `upgrade ${older.name}`
    const silent = nodes.find(({ note }) => note === SILENT_RELAY_NOTE)
    return silent && `their versions are unknown (${silent.name} did not answer in time)`
  } catch (error) {
    if (!isMeshError(error)) throw error
    return `their versions are unknown (${error.message})`
  }
}
