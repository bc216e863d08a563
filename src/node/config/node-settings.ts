/** The `[node]` configuration section: the node's identity, its roles and its place in the mesh. */
import * as z from 'zod'
import { NodeName, PeerId } from '../../wire/core/names.ts'
import { ROLES, Role } from '../../wire/trust/roles.ts'
import {
  dialMultiaddr,
  listenMultiaddrs,
  parseDialAddress,
  parseListenAddress,
} from './config-values.ts'
import { AbsolutePath, address, ADDRESSES_MAX, Path, written } from './setting-schemas.ts'
import { setting } from './setting.ts'

const ALLOWED_PEERS_MAX = 10_000

/** Returns the peers admitted without a certificate. The default, `loopback`, admits this user's nodes on this machine. */
const admittedOf = (peers: readonly string[] | undefined): readonly string[] | 'any' | 'loopback' =>
  peers?.includes('any') ? 'any' : (peers ?? 'loopback')

export const NodeSettings = z.strictObject({
  data: setting({
    flag: '--data DIR',
    env: 'MESH_DATA',
    schema: Path.optional(),
    help: 'data directory of this node',
    meaning: 'the data directory; only its Unix owner may access it',
    defaultText: 'see below',
  }),
  name: setting({
    flag: '--name NAME',
    env: 'MESH_NAME',
    schema: NodeName.optional(),
    help: 'name of this node in the mesh (default: host name)',
    meaning: '1-63 of A-Z a-z 0-9 _ . -',
    defaultText: 'the host name',
  }),
  roles: setting({
    flag: '--role ROLES',
    env: 'MESH_ROLE',
    schema: z.array(Role).min(1).max(ROLES.length).optional(),
    help: `any of ${ROLES.join(',')} (default: those of its certificate; else root,worker,store, with a parent worker,store)`,
    meaning: 'any of `root`, `relay`, `worker`, `store`, `mirror`, `client`, `operator`',
    defaultText: '`root,worker,store`; with a parent `worker,store`',
  }),
  listen: setting({
    flag: '--listen HOST:PORT',
    env: 'MESH_LISTEN',
    schema: z
      .array(
        address(
          (text) => text === 'none' || parseListenAddress(text) !== undefined,
          '"none" or HOST:PORT such as ":7421" (all addresses) or "[fd00::7]:7421", or a multiaddr such as "/ip4/127.0.0.1/tcp/7421"',
        ),
      )
      .max(ADDRESSES_MAX)
      .refine((list) => list.length <= 1 || !list.includes('none'), '"none" stands alone')
      .default(['/ip4/127.0.0.1/tcp/7421']),
    help: 'listen address for other nodes, or none; :7421 on a build machine that has joined',
    meaning:
      'addresses for other nodes, as `:7421` (all, IPv4 and IPv6), `0.0.0.0:7421` (all of IPv4), `7421` (loopback only), `build-1.lan:7421`, or a multiaddr; `none` for a node that only dials out',
    toConfig: (addresses) => ({
      /** Multiaddrs; empty for a node that only dials out. */
      listen: addresses.flatMap(listenMultiaddrs),
    }),
  }),
  parents: setting({
    flag: '--parent HOST:PORT',
    env: 'MESH_PARENT',
    schema: z
      .array(
        address(
          (text) => parseDialAddress(text) !== undefined,
          'HOST:PORT such as "root.lan:7421" or "[fd00::7]:7421", or a multiaddr such as "/ip4/10.0.0.7/tcp/7421/p2p/12D3KooW…"',
        ),
      )
      .max(ADDRESSES_MAX)
      .default([]),
    help: 'address of the node that gives work to this one',
    meaning:
      "addresses of the parent node, which are tried in this order; the node returns to an earlier one when that is back. Write them as `root.lan:7421`, `[2001:db8::7]:7421`, or a multiaddr; `/p2p/PEERID` at the end pins the parent's identity",
    toConfig: (addresses) => ({
      /** Multiaddrs, in order of preference; empty for the root. */
      parents: addresses.map(dialMultiaddr),
    }),
  }),
  allow: setting({
    flag: '--allow PEERID',
    env: 'MESH_ALLOW',
    schema: z
      .array(
        written(
          (text) => text === 'any' || PeerId.safeParse(text).success,
          '"any" or a peer id, which begins with 12D3KooW',
        ),
      )
      .max(ALLOWED_PEERS_MAX)
      .optional(),
    help: 'peer to admit without a certificate, or any',
    meaning: 'peers to admit without a certificate, or `any`',
    defaultText: 'see below',
    toConfig: (peers) => ({ allow: admittedOf(peers) }),
  }),
  'join-token-file': setting({
    flag: '--join-token-file FILE',
    env: 'MESH_JOIN_TOKEN_FILE',
    schema: Path.optional(),
    help: 'file with a join token for the first start',
    meaning:
      'a join token for the unattended first start of a machine, and for a certificate that the root does not renew',
    toConfig: (joinTokenFile) => ({ joinTokenFile }),
  }),
  'shared-socket': setting({
    flag: '--shared-socket PATH',
    env: 'MESH_SHARED_SOCKET',
    schema: AbsolutePath.optional(),
    help: 'socket for users in the group of its directory',
    meaning: 'a second socket, for the group that its directory belongs to; see below',
    toConfig: (sharedSocket) => ({ sharedSocket }),
  }),
  'socket-group': setting({
    flag: '--socket-group GROUP',
    env: 'MESH_SOCKET_GROUP',
    schema: written((text) => /^[^-:\s][^:\n]*$/.test(text), 'the name of a group').optional(),
    help: 'group of the shared socket, if it exists',
    meaning: 'the group that gets `node.shared-socket`, if that group exists',
    defaultText: "that of the socket's directory",
    toConfig: (socketGroup) => ({ socketGroup }),
  }),
  joined: setting({
    flag: '--joined',
    env: 'MESH_JOINED',
    schema: z.boolean().default(false),
    help: 'start only as a member, and never as a new mesh',
    meaning:
      'the node does not start unless its data directory has a membership, so that a missing disk founds no new mesh; the service of a member sets it',
    toConfig: (isJoined) => ({ isJoined }),
  }),
})
