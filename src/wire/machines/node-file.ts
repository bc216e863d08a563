/** `DIR/node.json`: how scripts and the client find a running daemon. Part of the public interface. */
import * as z from 'zod'
import { NodeName, PeerId } from '../core/names.ts'

export const NODE_FILE = 'node.json'
export const SOCKET_FILE = 'node.sock'
/** Identifies the process that has locked the data directory, even before node.json exists. */
export const LOCK_FILE = 'lock'

export const DaemonInfoFile = z.object({
  v: z.literal(1),
  name: NodeName,
  peerId: PeerId,
  /** The node's libp2p multiaddrs, ending in its peer id; empty with `--listen none`. */
  listen: z.array(z.string()),
  /** Base URL of the node's HTTP server for local clients, without a trailing slash; empty with `--http none`. */
  http: z.string(),
  socket: z.string(),
  pid: z.int().min(1),
  /** Supported protocol ids, such as `/mesh/work/1`. */
  protocols: z.array(z.string()),
})
export type DaemonInfoFile = z.infer<typeof DaemonInfoFile>

/**
 * The socket, beside SOCKET_FILE, on which each command that uses a private node (`mesh --standalone`) keeps a
 * connection. The node greets with its pid and a newline. The command sends one line for each of its request ids.
 * The name is no longer than SOCKET_FILE, whose path is known to fit.
 */
export const HOLD_SOCKET_FILE = 'hold.sock'
/** The data directory of a private node, below the directory that `mesh-node standalone` is given. */
export const PRIVATE_DATA = 'data'
