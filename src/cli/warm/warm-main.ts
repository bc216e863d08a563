/**
 * The resident process, which runs one user's `mesh` commands without the cost of loading and compiling the code each
 * time. mesh-client.c starts it and owns the terminal; client/protocol.c documents the protocol.
 *
 * The arguments are the socket path, and `cc` if a compile or a build is waiting. The process exits after an idle timeout.
 */
import { readdirSync, renameSync, rmSync, statSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import { systemClock } from '../../base/clock.ts'
import { EXIT, messageOf } from '../../base/errors.ts'
import { CommandExitedError, currentCommand, ResidentCommandRunner } from './warm-command.ts'
import { watchSources } from './watch-sources.ts'

const IDLE_MS = 5 * 60_000
/** Idle timeout under fakeroot; short because the resident process then serves only that fakeroot session. */
const FAKEROOT_IDLE_MS = 15_000
/** Maximum number of concurrent commands. Further commands run in their own processes. */
const COMMANDS_MAX = 4_096

const [, program = '', path = '', purpose] = process.argv
const clock = systemClock()
const commands = new Set<ResidentCommandRunner>()
const idleMs = process.env['FAKEROOTKEY'] === undefined ? IDLE_MS : FAKEROOT_IDLE_MS
let end = clock.setTimer(idleMs, leave)

const inodeOf = (file: string): number | undefined => statSync(file, { throwIfNoEntry: false })?.ino
let inode: number | undefined
let isRetired = false
const isCheckout = program.endsWith('.ts')
const mayBeOutdated = isCheckout && !watchSources(join(dirname(program), '../..'), retire)

/** Stops accepting commands, and exits when the running commands finish. */
function retire(): void {
  if (!isRetired && holdsPlace()) rmSync(path, { force: true })
  isRetired = true
  if (inode === undefined) rmSync(`${path}.start`, { force: true })
  if (commands.size === 0) leave()
}

function leave(): void {
  if (holdsPlace()) {
    rmSync(path, { force: true })
    rmSync(`${path}.used`, { force: true })
  }
  process.exit()
}

/** Returns whether the socket file is still this process's, since another server may have replaced it. */
const holdsPlace = (): boolean => inodeOf(path) === inode

function serve(socket: Socket): void {
  end.cancel()
  const command = new ResidentCommandRunner(socket, {
    isFull: mayBeOutdated || commands.size >= COMMANDS_MAX,
  })
  commands.add(command)
  socket.once('close', () => {
    command.abandon()
    commands.delete(command)
    if (commands.size === 0) end = clock.setTimer(isRetired ? 0 : idleMs, leave)
  })
}

const listens = (socket: string): Promise<boolean> =>
  new Promise((resolve) => {
    const trial = connect(socket)
    trial.once('connect', () => {
      trial.destroy()
      resolve(true)
    })
    trial.once('error', () => resolve(false))
  })

/** Removes the sockets of killed servers. Returns whether another server already listens on `path`. */
async function tidy(): Promise<boolean> {
  const directory = dirname(path)
  for (const name of readdirSync(directory).filter((one) => /^[0-9a-f]{16}$/.test(one))) {
    const socket = join(directory, name)
    if (await listens(socket)) {
      if (socket === path) return true
    } else for (const ending of ['', '.used']) rmSync(`${socket}${ending}`, { force: true })
  }
  rmSync(`${path}.new`, { force: true })
  return false
}

/** Fails the command that threw, and retires this process because its state may be corrupt. Other commands finish. */
function onUncaught(error: unknown): void {
  // Ignore the aborted background work of a command that has already exited.
  if (error instanceof CommandExitedError) return
  const command = currentCommand.getStore()
  if (command === undefined) {
    console.error(error)
    process.exit(EXIT.internal)
  }
  retire()
  void command.fail(error)
}

async function listen(): Promise<void> {
  if (await tidy()) process.exit()
  const server = createServer(serve)
  server.on('error', (error) => {
    console.error(`mesh: ${messageOf(error)}`)
    process.exit(1)
  })
  // Listen under a temporary name, so that clients never find a socket that is not listening yet.
  server.listen(`${path}.new`, () => {
    renameSync(`${path}.new`, path)
    inode = inodeOf(path)
    rmSync(`${path}.start`, { force: true })
    // Preload the most latency-sensitive commands.
    if (purpose === 'cc') void import('../commands/cc.ts')
    else void Promise.all([import('../commands/run.ts'), import('../commands/queries.ts')])
  })
}

process.on('unhandledRejection', onUncaught)
process.on('uncaughtException', onUncaught)
// The bundle is a script, so top-level await is not available.
void listen()
