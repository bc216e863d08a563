/** Chooses the node that `mesh cache setup` points a build tool at. */
import { dirname } from 'node:path'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { NodeView, Status } from '../../wire/api/api.ts'
import { TIME_RANGE_DEFAULT } from '../../wire/caches/caches.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { readNodeInfoFile, findSocket } from '../../client/remote/find-socket.ts'
import { fetchCache } from './cache-queries.ts'
import { isPlainHttp, parseOriginOrThrow, parseOrigin } from './origin.ts'
import type { CacheClientTool } from './tool-settings.ts'

/**
 * Returns `--url` (which needs no daemon), else an online endpoint, else the local node's URL. Returns undefined for Go
 * with the local node, which uses the socket. Throws MESH0604 if the tool can reach no node.
 */
export async function findCacheServerUrl(
  context: Context,
  args: Arguments,
  { tool, name }: { readonly tool: CacheClientTool; readonly name: string },
): Promise<string | undefined> {
  const fits = (origin: string): boolean => tool !== 'ccache' || isPlainHttp(origin)
  const given = args.text('url')
  if (given !== undefined) {
    const origin = parseOriginOrThrow('--url', given)
    if (fits(origin)) return origin
    throw new MeshError('MESH0002', `--url ${given}: ccache does not speak TLS`, {
      hints: FOR_CCACHE,
    })
  }
  using client = await openClient(context, args)
  const { nodes } = await fetchCache(client, name, TIME_RANGE_DEFAULT)
  const endpoint = nodes
    .filter(({ isOnline, isEndpoint }) => isOnline && isEndpoint)
    .flatMap(({ url, plainUrl }) => [url, plainUrl])
    .flatMap((url) => parseOrigin(url ?? '') ?? [])
    .find(fits)
  if (endpoint !== undefined) return endpoint
  if (client.isHere && tool === 'go') return undefined
  const own = client.isHere ? await ownOrigin(client, args) : undefined
  if (own !== undefined) return own
  const here = client.isHere
    ? 'the node of this machine has no known HTTP port'
    : 'this machine has no node'
  throw tool === 'ccache'
    ? new MeshError(
        'MESH0604',
        `ccache does not speak TLS, no endpoint that is online takes plain HTTP, and ${here}`,
        { hints: FOR_CCACHE },
      )
    : new MeshError('MESH0604', `no endpoint with a known URL is online, and ${here}`, {
        hints: [
          'start an endpoint: mesh-node --tls-cert FILE --tls-key FILE',
          'or name one: --url https://HOST:PORT',
        ],
      })
}

const FOR_CCACHE = [
  'run a node on this machine, and leave out --url or give --url http://127.0.0.1:PORT',
  'or let an endpoint take plain HTTP from a network that you trust: mesh-node --endpoint-plain',
]

/** Returns the local node's plain HTTP origin, which every node serves to its own machine. */
async function ownOrigin(client: Client, args: Arguments): Promise<string | undefined> {
  const socket = await findSocket(client.context, args)
  const file = await readNodeInfoFile(dirname(socket))
  if (file?.socket === socket) return parseOrigin(file.http)
  // Query the node for its ID, because this user may not be able to read its data directory.
  const { peerId } = await client.call('GET /api/status', Status)
  const nodes = await client.call('GET /api/nodes', z.array(NodeView))
  return parseOrigin(
    nodes.find((node) => node.peerId === peerId)?.http?.replace(/^https/, 'http') ?? '',
  )
}
