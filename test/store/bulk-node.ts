/** The bulk path of one node of swarm-mesh.ts: its certificate, its thread and its listener. */
import type { Socket } from 'node:net'
import { join } from 'node:path'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { LISTENER_LIMITS, openListener } from '../../src/node/api/tls-or-plain.ts'
import { openTlsIdentity } from '../../src/node/blobs/tls-identity.ts'
import type { RangeServer } from '../../src/store/bulk/bulk-connection.ts'
import { BulkPeers } from '../../src/store/bulk/bulk-peers.ts'
import { BulkThread } from '../../src/store/bulk/bulk-thread.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { log, temporaryDirectory } from './support.ts'

export type BulkKind = 'reachable' | 'nat' | 'impostor' | 'without handles'

/** Shows a socket as a Node without the private `_handle` would. The socket's own methods still need the field. */
const withoutHandle = (socket: Socket): Socket =>
  new Proxy(socket, {
    get(target, key) {
      const value: unknown = key === '_handle' ? undefined : Reflect.get(target, key)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })

/** A placeholder, because the test nodes' names are not valid peer ids. */
const PEER_ID = `12D3KooW${'a'.repeat(44)}`

export async function openBulkNode(
  stack: AsyncDisposableStack,
  { name, kind, clock }: { name: string; kind: BulkKind; clock: Clock },
) {
  const deps = { clock: systemClock(), random: systemRandom(), log }
  const { path } = stack.use(temporaryDirectory())
  const tls = await openTlsIdentity(deps, { directory: path, peerId: PEER_ID })
  const thread = stack.use(new BulkThread(clock, tls))
  const listen = async (server: RangeServer): Promise<BulkPeers> => {
    const { port } = stack.use(
      await openListener(
        {
          ...deps,
          listener: () => undefined,
          bulk: (socket, protocol) =>
            kind === 'nat' ||
            peers.accept(kind === 'without handles' ? withoutHandle(socket) : socket, protocol),
        },
        { host: '127.0.0.1', port: 0, tls, limits: LISTENER_LIMITS },
      ),
    )
    const record = {
      peerId: PEER_ID,
      name,
      roles: [],
      addresses: [],
      http: `https://127.0.0.1:${port}`,
      tls: kind === 'impostor' ? sha256('other') : tls.digest,
    }
    const peers: BulkPeers = new BulkPeers({
      ...deps,
      clock,
      thread,
      server,
      self: () => record,
      find: (other) => ({ ...other, peerId: other.name }),
    })
    return peers
  }
  return { thread, listen, fileFor: (digest: string) => join(path, digest) }
}
