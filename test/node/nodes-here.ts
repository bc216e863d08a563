/**
 * In-process nodes and their clients, for tests. A node without the worker role spawns no process, and starts in half a
 * second.
 */
import assert from 'node:assert/strict'
import { request, type IncomingHttpHeaders } from 'node:http'
import { request as tlsRequest } from 'node:https'
import { connect } from 'node:net'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { Client } from '../../src/client/api/client.ts'
import { COMMANDS } from '../../src/cli/dispatch/command-table.ts'
import { readArguments } from '../../src/client/invocation/command.ts'
import { requestJoinToken } from '../../src/client/api/make-token.ts'
import type { Context, Output } from '../../src/client/invocation/context.ts'
import { joinByToken } from '../../src/client/remote/member.ts'
import type { StoredLogin } from '../../src/client/remote/login-file.ts'
import { SignedHttpsTransport } from '../../src/client/remote/signed-https-transport.ts'
import { UnixSocketTransport } from '../../src/client/remote/transport.ts'
import { loadConfig } from './load-config.ts'
import { startDaemon } from '../../src/node/daemon.ts'
import type { Daemon, DaemonDeps } from '../../src/node/program/node-system.ts'
import { decodeJoinToken } from '../../src/wire/trust/join-token.ts'
import type { CreateTokenRequest } from '../../src/wire/api/members.ts'
import type { Role } from '../../src/wire/trust/roles.ts'
import { temporaryDirectory } from '../store/support.ts'
import { SILENT } from '../cli/silent-output.ts'

const LOOPBACK = ['--listen', '/ip4/127.0.0.1/tcp/0', '--http', '127.0.0.1:0']

export interface NodeHere extends Daemon {
  readonly directory: string
  /** Base URL of its TCP port, with TLS. */
  readonly https: string
}

/** Starts a node that runs until the test ends. */
export async function startNode(
  t: TestContext,
  name: string,
  options: {
    readonly roles?: string
    readonly flags?: readonly string[]
    readonly clock?: Clock
    readonly wrapHolderIndex?: DaemonDeps['wrapHolderIndex']
    /** Populates the data directory before the node starts. */
    readonly prepare?: (directory: string) => Promise<void>
  } = {},
): Promise<NodeHere> {
  const temporary = temporaryDirectory()
  const directory = join(temporary.path, 'data')
  await options.prepare?.(directory)
  const { roles = 'root,store', flags = [], clock = systemClock(), wrapHolderIndex } = options
  const ports = flags.includes('--listen') ? [] : LOOPBACK
  // A worker would otherwise compile its sandbox helper.
  if (roles.includes('worker')) (await import('../support/programs.ts')).placeHelper(directory)
  const argv = ['--data', directory, '--name', name, '--role', roles, ...ports, ...flags]
  const io = {
    cwd: temporary.path,
    hostname: name,
    home: temporary.path,
    isRoot: false,
    isTty: false,
    readFile: () => undefined,
  }
  const config = loadConfig(argv, {}, io)
  const daemon = await startDaemon(
    { clock, random: systemRandom(), log: pino({ level: 'silent' }), wrapHolderIndex },
    config,
  )
  t.after(async () => {
    await daemon.stop()
    temporary[Symbol.dispose]()
  })
  return { ...daemon, directory, https: daemon.ready.http.replace(/^http:/, 'https:') }
}

/** Returns a command context that collects the output. */
export function contextOf(env: Context['env'] = {}): Context & { readonly printed: string[] } {
  const printed: string[] = []
  const output: Output = { ...SILENT, write: async (text) => void printed.push(String(text)) }
  return {
    clock: systemClock(),
    random: systemRandom(),
    env,
    cwd: '/',
    pid: process.pid,
    stdout: output,
    stderr: output,
    stdin: process.stdin,
    onInterrupt: () => ({ [Symbol.dispose]() {} }),
    become: (words) => assert.fail(`became ${words.join(' ')}`),
    leave: (code) => assert.fail(`left with ${code}`),
    printed,
  }
}

/** Runs `mesh` in this process and returns its output. Errors are thrown. */
export async function mesh(env: Context['env'], ...argv: readonly string[]): Promise<string> {
  const spec = COMMANDS.find(({ name }) => name === argv[0])
  assert(spec !== undefined, `there is no command ${argv[0]}`)
  const context = contextOf(env)
  await (
    await spec.load()
  )(context, readArguments(spec, argv.slice(1)))
  return context.printed.join('')
}

/** Returns a client of the node's private socket. */
export async function ownClient(
  t: TestContext,
  { ready }: { readonly ready: Pick<Daemon['ready'], 'socket'> },
  patienceMs = 0,
): Promise<Client> {
  return closing(
    t,
    await UnixSocketTransport.open(systemClock(), async () => ({
      path: ready.socket,
      connection: connect(ready.socket),
    })),
    patienceMs,
  )
}

/** A join token of that root. */
export async function tokenFrom(
  t: TestContext,
  root: Pick<Daemon, 'ready'>,
  roles: readonly Role[],
  more: Partial<CreateTokenRequest> = {},
): Promise<string> {
  const order = { roles: [...roles], tags: [], ttlMs: 60_000, uses: 1, ...more }
  const client = await ownClient(t, root)
  return (await requestJoinToken(client, order)).token
}

/** Joins over HTTPS as a new member, and returns its login. */
export async function memberOf(
  t: TestContext,
  root: Pick<Daemon, 'ready'>,
  name: string,
  ...roles: readonly Role[]
): Promise<StoredLogin> {
  const token = decodeJoinToken(await tokenFrom(t, root, roles))
  return joinByToken(contextOf(), token, { seed: new Uint8Array(systemRandom().bytes(32)), name })
}

/** Returns a client that signs its calls as the member. */
export async function memberClient(t: TestContext, login: StoredLogin): Promise<Client> {
  return closing(t, await SignedHttpsTransport.open(contextOf(), login, new URL(login.url)))
}

function closing(
  t: TestContext,
  route: ConstructorParameters<typeof Client>[1],
  patienceMs = 0,
): Client {
  const client = new Client(contextOf(), route, { patienceMs })
  t.after(() => client[Symbol.dispose]())
  return client
}

export interface Answer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly text: string
}

export interface Question {
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly socketPath?: string
  readonly localAddress?: string
  readonly body?: string | Uint8Array
}

/** Sends an HTTP or HTTPS request without verifying certificates. */
export function ask(url: string, { body, ...more }: Question = {}): Promise<Answer> {
  const send = url.startsWith('https:') ? tlsRequest : request
  const { promise, resolve, reject } = Promise.withResolvers<Answer>()
  send(url, { agent: false, rejectUnauthorized: false, ...more }, (response) => {
    let text = ''
    response.setEncoding('utf8').on('data', (piece: string) => (text += piece))
    response.once('error', reject)
    response.once('end', () =>
      resolve({ status: response.statusCode ?? 0, headers: response.headers, text }),
    )
  })
    .once('error', reject)
    .end(body)
  return promise
}
