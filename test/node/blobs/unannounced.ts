/** In-process meshes whose index never receives an announcement. */
import type { TestContext } from 'node:test'
import { raceWithAbort } from '../../../src/base/or-aborted.ts'
import { Announcer } from '../../../src/gossip/announcer.ts'
import { CoordinatorProxy } from '../../../src/node/coordinator/calls/coordinator-proxy.ts'
import { NodeView } from '../../../src/wire/api/api.ts'
import { until } from '../../../scripts/cluster.ts'
import { ask, startNode, type Answer, type NodeHere } from '../nodes-here.ts'

/** Holds back the announcements of all nodes in this process until the test ends. */
export function holdAnnouncements(t: TestContext): void {
  t.mock.method(CoordinatorProxy.prototype, 'announce', (_: unknown, signal: AbortSignal) =>
    raceWithAbort(Promise.withResolvers<never>().promise, signal),
  )
  // Skip the wait for the acknowledgement, which could only time out.
  t.mock.method(Announcer.prototype, 'known', async () => undefined)
}

export const get = ({ ready }: NodeHere, path: string): Promise<Answer> =>
  ask(`http://mesh${path}`, { socketPath: ready.socket })

/** Starts a node, and waits until it reaches the root. */
export async function startChild(
  t: TestContext,
  parent: NodeHere,
  name: string,
  { roles = 'client', flags = [] }: { readonly roles?: string; readonly flags?: string[] } = {},
): Promise<NodeHere> {
  const parents = parent.ready.listen.flatMap((address) => ['--parent', address])
  const node = await startNode(t, name, { roles, flags: [...parents, ...flags] })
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
