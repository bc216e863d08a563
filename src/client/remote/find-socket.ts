/**
 * Finds the local daemon's socket: from the command line, else the environment, else the default paths. An explicit
 * choice never falls back to another daemon, and only private-node.ts starts one.
 */
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { connect, Socket } from 'node:net'
import { userInfo } from 'node:os'
import { isAbsolute, join, resolve } from 'node:path'
import * as z from 'zod'
import { sleep } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { expandHome } from '../../base/home-path.ts'
import { isAlive } from '../../io/process/is-alive.ts'
import { LOCK_FILE, NODE_FILE, DaemonInfoFile } from '../../wire/machines/node-file.ts'
import { PACKAGE_UNIT, unitPathOf } from '../../io/process/unit-path.ts'
import type { Arguments } from '../invocation/command.ts'
import type { Context } from '../invocation/context.ts'
import { userName } from '../invocation/user-name.ts'
import { tryParseJson } from '../../base/json.ts'

const NODE_FILE_BYTES_MAX = 64 * 1024
/** Data directory of a system-wide daemon. */
const SYSTEM_DATA = '/var/lib/mesh'
/** Usual path of the socket that a system-wide daemon shares with a Unix group. */
const SHARED_SOCKET = '/run/mesh/node.sock'

/** How long to wait for a daemon that is starting. */
const START_MS = 15_000
const LOOK_MS = 100
const START_BY_HAND = 'start it: mesh-node'

type Place = Pick<Context, 'clock' | 'env' | 'cwd'>

/** A path that was tried, and why no daemon was found there. */
interface Attempt {
  readonly place: string
  readonly problem: string
  readonly denied: boolean
  readonly isStarting?: boolean
}

export interface DaemonConnection {
  readonly path: string
  readonly connection: Socket
}

/** Returns the path of a listening daemon socket. Throws the errors of `connectToDaemon`. */
export async function findSocket(...where: Parameters<typeof connectToDaemon>): Promise<string> {
  const { path, connection } = await connectToDaemon(...where)
  connection.destroy()
  return path
}

/** Connects to the local daemon, waiting if it is starting. Throws MESH0101, or MESH0102 if access is denied. Tests override `shared`. */
export async function connectToDaemon(
  context: Place,
  args: Pick<Arguments, 'text'>,
  shared = SHARED_SOCKET,
): Promise<DaemonConnection> {
  const { clock } = context
  const places = candidates(context, args, shared)
  const isNamed = places.length === 1
  const endMs = clock.nowMs() + START_MS
  for (;;) {
    const isLast = clock.nowMs() >= endMs
    const found = await lookForSocket(places, { isLast })
    if ('path' in found) return found
    if (isLast || !found.some(({ isStarting }) => isStarting))
      throw notFound(found, isNamed ? [START_BY_HAND] : startHints(context))
    await sleep(clock, LOOK_MS)
  }
}

async function lookForSocket(
  places: readonly Candidate[],
  { isLast }: { readonly isLast: boolean },
): Promise<DaemonConnection | readonly Attempt[]> {
  const attempts: Attempt[] = []
  for (const candidate of places) {
    // Wait for the user's starting daemon: the shared socket may open sooner, but grants fewer permissions.
    if (candidate.kind === 'socket' && !isLast && attempts.some(({ isStarting }) => isStarting))
      break
    const socket =
      candidate.kind === 'socket' ? candidate.path : await socketOf(candidate.path, attempts)
    if (socket === undefined) continue
    const probed = await probe(socket)
    if (probed instanceof Socket) return { path: socket, connection: probed }
    attempts.push({ place: socket, ...describe(probed) })
  }
  return attempts
}

interface Candidate {
  readonly kind: 'socket' | 'data'
  readonly path: string
}

function candidates(
  { env, cwd }: Place,
  args: Pick<Arguments, 'text'>,
  shared: string,
): Candidate[] {
  const home = env['HOME'] || userInfo().homedir
  for (const [kind, path] of [
    ['socket', args.text('socket')],
    ['data', args.text('data')],
    ['socket', env['MESH_SOCKET'] || undefined],
    ['data', env['MESH_DATA'] || undefined],
  ] as const)
    if (path !== undefined) return [{ kind, path: resolve(cwd, expandHome(path, home)) }]
  // The XDG specification says that a relative path is to be ignored.
  const xdg = env['XDG_DATA_HOME']
  const dataHome = xdg && isAbsolute(xdg) ? xdg : join(home, '.local/share')
  return [
    { kind: 'data', path: join(dataHome, 'mesh') },
    { kind: 'data', path: SYSTEM_DATA },
    { kind: 'socket', path: shared },
  ]
}

/** Reads the socket path from a data directory's node.json. On failure, appends the reason to `attempts`. */
async function socketOf(directory: string, attempts: Attempt[]): Promise<string | undefined> {
  const place = join(directory, NODE_FILE)
  let bytes: Buffer
  try {
    bytes = await readFile(place)
  } catch (error) {
    const starting = hasCode(error, 'ENOENT') ? await lockHolder(directory) : undefined
    attempts.push({
      place,
      ...describe(error),
      ...(starting === undefined ? {} : { problem: `its daemon (pid ${starting}) is starting` }),
      isStarting: starting !== undefined,
    })
    return undefined
  }
  const file = parseNodeFile(bytes)
  if (file === undefined) {
    attempts.push({
      place,
      problem: 'is not the node.json of a daemon of this version',
      denied: false,
    })
    return undefined
  }
  const { pid, socket } = file
  if (!isAlive(pid)) {
    attempts.push({
      place,
      problem: `its daemon (pid ${pid}) is not running any more`,
      denied: false,
    })
    return undefined
  }
  return socket
}

/** Reads a data directory's node.json. Returns undefined if it is missing, unreadable or invalid. */
export async function readNodeInfoFile(directory: string): Promise<DaemonInfoFile | undefined> {
  return readFile(join(directory, NODE_FILE)).then(parseNodeFile, () => undefined)
}

const parseNodeFile = (bytes: Buffer): DaemonInfoFile | undefined =>
  DaemonInfoFile.safeParse(bytes.length > NODE_FILE_BYTES_MAX ? undefined : tryParseJson(bytes))
    .data

/** Returns the pid of the live process that holds the data directory's lock. */
async function lockHolder(directory: string): Promise<number | undefined> {
  const text = await readFile(join(directory, LOCK_FILE)).catch(() => undefined)
  const holder = z.object({ pid: z.int().min(1) }).safeParse(text && tryParseJson(text)).data
  return holder !== undefined && isAlive(holder.pid) ? holder.pid : undefined
}

/** Connects to a socket. Resolves to the error on failure. */
function probe(path: string): Promise<Socket | Error> {
  return new Promise((done) => {
    const socket = connect(path, () => done(socket))
    socket.on('error', done)
  })
}

const EXPLAINED: Readonly<Record<string, string>> = {
  ENOENT: 'no such file',
  ECONNREFUSED: 'nothing listens there',
  EACCES: 'permission denied',
  EPERM: 'permission denied',
  ENOTSOCK: 'not a socket',
  ENOTDIR: 'not a directory',
}

function describe(error: unknown): { problem: string; denied: boolean } {
  const code = error instanceof Error && 'code' in error ? String(error.code) : ''
  const words = EXPLAINED[code]
  return {
    problem: words === undefined ? messageOf(error) : `${words} (${code})`,
    denied: code === 'EACCES' || code === 'EPERM',
  }
}

/** Where a service is installed, a daemon that is started by hand would lack its settings. */
function startHints({ env }: Place): string[] {
  const home = env['HOME'] || userInfo().homedir
  if (existsSync(unitPathOf({ isRoot: false, home })))
    return [
      'start its service: systemctl --user start mesh-node',
      'if that fails, see why: journalctl --user -u mesh-node -n 50',
    ]
  if (existsSync(unitPathOf({ isRoot: true, home })) || existsSync(PACKAGE_UNIT))
    return [
      'start its service: sudo systemctl start mesh-node',
      'if that fails, see why: sudo journalctl -u mesh-node -n 50',
    ]
  return [START_BY_HAND]
}

function notFound(attempts: readonly Attempt[], start: readonly string[]): MeshError {
  const tried = attempts.map(({ place, problem }) => `tried ${place}: ${problem}`).join('\n')
  if (attempts.some(({ denied }) => denied))
    return new MeshError(
      'MESH0102',
      `the user ${userName()} may not use the socket of the daemon\n${tried}`,
      {
        hints: [
          `a node that systemd starts lets the group mesh in: sudo groupadd -f mesh; sudo usermod -aG mesh ${userName()}`,
          'then: sudo systemctl restart mesh-node, and log in again',
          `any other needs a socket for a group: mesh-node --shared-socket ${SHARED_SOCKET}`,
        ],
      },
    )
  if (attempts.some(({ isStarting }) => isStarting))
    return new MeshError(
      'MESH0101',
      `the mesh daemon has been starting for ${START_MS / 1000} s\n${tried}`,
      {
        hints: ['its log says what it waits for'],
      },
    )
  return new MeshError('MESH0101', `the mesh daemon is not running on this machine\n${tried}`, {
    hints: [
      ...start,
      'or add --standalone, which runs a private node for this command',
      'or name another one: --data DIR, --socket PATH or MESH_SOCKET',
      'or one elsewhere: mesh login TOKEN',
    ],
  })
}
