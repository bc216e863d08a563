/** In-process meshes whose index never receives an announcement. */
import type { TestContext } from 'node:test'
import type { HolderIndex } from '../../../src/node/blobs/blob-index-client.ts'
import { NodeView } from '../../../src/wire/api/api.ts'
import { until } from '../../../scripts/cluster.ts'
import { ask, startNode, type Answer, type NodeHere } from '../nodes-here.ts'

/** Options of a node whose announcements are confirmed, and never arrive. */
export const UNANNOUNCED = {
  wrapHolderIndex: (index: HolderIndex): HolderIndex => ({
    locate: (question, signal) => index.locate(question, signal),
    announce: ({ to }) => Promise.resolve({ held: to }),
  }),
}

export const get = ({ ready }: NodeHere, path: string): Promise<Answer> =>
  ask(`http://mesh${path}`, { socketPath: ready.socket })

/** Starts a node, and waits until it reaches the root. */
export async function startChild(
  t: TestContext,
  parent: NodeHere,
  name: string,
  { roles = 'client', flags = [], ...more }: Parameters<typeof startNode>[2] = {},
): Promise<NodeHere> {
  const parents = parent.ready.listen.flatMap((address) => ['--parent', address])
  const node = await startNode(t, name, { ...more, roles, flags: [...parents, ...flags] })
  await untilConnected(node)
  return node
}

export function untilConnected(node: NodeHere): Promise<NodeView> {
  return until('the root to answer', async () => {
    const { status, text } = await get(node, '/api/nodes')
    const nodes = status === 200 ? NodeView.array().parse(JSON.parse(text)) : []
    return nodes.find(({ roles }) => roles.includes('root'))
  })
}
