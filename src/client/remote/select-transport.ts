/**
 * Chooses the node that a command talks to, and the transport: from the command line, else the environment, else an
 * accessible local daemon, else the last `mesh login`.
 */
import { MeshError } from '../../base/errors.ts'
import type { Arguments } from '../invocation/command.ts'
import { printLines, type Context } from '../invocation/context.ts'
import { connectToDaemon } from './find-socket.ts'
import { nodeFilterOf } from '../options/list-filters.ts'
import { UnixSocketTransport, type DaemonTransport } from './transport.ts'

/**
 * Options and variables that select a node, in order of precedence. `here`: a daemon on this machine; `there`: a URL;
 * `member`: only the identity of the user, not a node.
 */
const FLAGS = [
  { name: 'node', kind: 'there' },
  { name: 'socket', kind: 'here' },
  { name: 'data', kind: 'here' },
] as const
const VARIABLES = [
  { name: 'MESH_NODE', kind: 'there' },
  { name: 'MESH_SOCKET', kind: 'here' },
  { name: 'MESH_TOKEN', kind: 'member' },
  { name: 'MESH_DATA', kind: 'here' },
] as const

/** Returns the option that selects a node, if any. In a list, `--node` may be a filter instead. */
export const nodeFlagOf = (args: Arguments): (typeof FLAGS)[number] | undefined =>
  FLAGS.find(({ name }) => args.flag(name) && (name !== 'node' || nodeFilterOf(args) === undefined))

/** Chooses the node and transport. Throws MESH0101, MESH0102, or the errors of `SignedHttpsTransport.open`. */
export async function selectDaemonTransport(
  context: Context,
  args: Arguments,
): Promise<DaemonTransport> {
  const { env } = context
  const flag = nodeFlagOf(args)
  const [variable, ...others] = VARIABLES.filter(({ name }) => env[name])
  const chosen = flag ?? variable
  if (flag === undefined && variable !== undefined) {
    const isAside = ({ kind }: (typeof VARIABLES)[number]): boolean =>
      (kind === 'here') !== (variable.kind === 'here')
    await printLines(
      context.stderr,
      others
        .filter(isAside)
        .map(({ name }) => `note: ${name} is not used: ${variable.name} says which node is asked`),
    )
  }
  switch (chosen?.kind) {
    case 'there': {
      const text = flag === undefined ? env[chosen.name] : args.text(chosen.name)
      return elsewhere(context, urlOf(flag === undefined ? chosen.name : '--node', text ?? ''))
    }
    case 'member':
      return elsewhere(context, undefined)
    case 'here':
      return UnixSocketTransport.open(context.clock, () => connectToDaemon(context, args))
    case undefined:
      return found(context, args)
  }
}

/** Error codes for a local daemon that is not running or not accessible to this user. */
const NONE_HERE: readonly string[] = ['MESH0101', 'MESH0102']

async function found(context: Context, args: Arguments): Promise<DaemonTransport> {
  try {
    return await UnixSocketTransport.open(context.clock, () => connectToDaemon(context, args))
  } catch (error) {
    if (!(error instanceof MeshError) || !NONE_HERE.includes(error.code)) throw error
    const { readLogin } = await import('./login-file.ts')
    if ((await readLogin(context.env)) === undefined) throw error
    return await elsewhere(context, undefined)
  }
}

/** Connects to a remote node, by default the login's. Imports lazily, since most commands use the local daemon. */
async function elsewhere(context: Context, url: URL | undefined): Promise<DaemonTransport> {
  const [{ loadClientIdentity }, { SignedHttpsTransport }] = await Promise.all([
    import('./member.ts'),
    import('./signed-https-transport.ts'),
  ])
  const login = await loadClientIdentity(context)
  return SignedHttpsTransport.open(context, login, url)
}

/** A port alone means this machine. `URL` would read it as the IPv4 address with that number. */
function urlOf(source: string, text: string): URL {
  const place = text.replace(/^:?(?=\d{1,5}$)/, '127.0.0.1:')
  const url = URL.parse(place.includes('://') ? place : `https://${place}`)
  if (url?.protocol === 'https:' && url.pathname === '/') return url
  throw new MeshError('MESH0002', `${source} ${text}: expected https://HOST:PORT`)
}
